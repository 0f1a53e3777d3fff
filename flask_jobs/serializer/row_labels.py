"""Names a job's rows in log lines."""

from __future__ import annotations

import re
from uuid import UUID

from ..driver.envelope import Envelope
from ..errors import NewerVersion
from .codec import InvalidValue
from .decoding import references_in
from .index_keys import row_key
from .serializer import Serializer

_MAX_ROWS = 5

_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")


def label_rows(serializer: Serializer, envelope: Envelope) -> str:
    """Return text such as ``[row:order:1234]`` for the job's first rows, or nothing if the job cannot be read.

    Rows in sensitive fields are omitted. So are keys other than integers and UUIDs, which may be personal data.
    """
    if '"$model"' not in envelope.body:
        return ""
    try:
        last_to_first = list(references_in(list(serializer.open_fields(envelope).values())))
    except (InvalidValue, NewerVersion):
        return ""
    rows = [row for row in dict.fromkeys(reversed(last_to_first)) if all(map(_is_loggable, row.identity))]
    labels = " ".join([f"[{row_key(row)}]" for row in rows[:_MAX_ROWS]])
    return labels if len(rows) <= _MAX_ROWS else f"{labels} and {len(rows) - _MAX_ROWS} more"


def _is_loggable(key: object) -> bool:
    return isinstance(key, int | UUID) or (isinstance(key, str) and _UUID.fullmatch(key) is not None)
