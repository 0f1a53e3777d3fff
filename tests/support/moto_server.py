"""Runs moto's server, patched to cope with hundreds of messages.

For each received message, moto counts the whole queue several times just to look up the retention period. The patch
skips that check, so messages never expire.
"""

import time

from moto.server import main
from moto.sqs import models


def delete_atomically(queue, receipt_handle, delete=models.Queue.delete_message):
    """moto replaces its list of messages without a lock, so concurrent deletes can restore each other's messages."""
    with queue._messages_lock:
        delete(queue, receipt_handle)


if __name__ == "__main__":
    models.SQSBackend.is_message_valid_based_on_retention_period = lambda *_: True  # type: ignore[method-assign]
    models.unix_time_millis = lambda: time.time() * 1_000.0  # type: ignore[assignment]
    models.Queue.delete_message = delete_atomically
    main()
