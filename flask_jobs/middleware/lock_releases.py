"""Releases a lock once its backend is back from an outage, so that other jobs need not wait for it to expire.

Each release names its holder, so repeating it late never frees the lock of another job. It gets a thread of its
own: in the thread that extends locks, its timeouts could let the locks of other backends expire.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

from .. import clock
from .._internal import log
from .._internal.threads import start_with_signals_blocked
from ..errors import StoreError

logger = logging.getLogger(__name__)

# Seconds between tries.
_RETRY_INTERVAL = 0.5


def release_or_retry(release: Callable[[], object], *, seconds: float) -> None:
    """Release a lock that expires in `seconds`. During an outage, raise, but keep trying in the background."""
    try:
        release()
    except StoreError as error:
        if error.is_temporary:
            retry_release(release, seconds=seconds)
            error.add_note("The worker keeps trying to release the lock.")
        raise


def retry_release(release: Callable[[], object], *, seconds: float) -> None:
    """Call `release` in the background until it succeeds, or until the lock has expired after `seconds`."""
    expires_at = clock.monotonic() + seconds
    thread = threading.Thread(target=_retry, args=(release, expires_at), name="lock-release", daemon=True)
    start_with_signals_blocked(thread)


def _retry(release: Callable[[], object], expires_at: float) -> None:
    while clock.monotonic() < expires_at:
        try:
            release()
            return
        except StoreError:  # the attempt has logged the outage
            time.sleep(_RETRY_INTERVAL)
        except Exception:  # a custom backend may raise anything
            log.exception(logger, "Could not release a lock; it stays taken until it expires.")
            return
