"""The metadata of a job: a small mapping that a dispatch sets and the job can update."""

from __future__ import annotations

import json
from collections.abc import Mapping

from ..errors import InvalidArgument, UnserializableJob
from ..serializer.codec import JSON
from ..serializer.metadata import META_OPTION, Metadata
from ..serializer.records import ValueSerializer, size_of

MAX_META = 4_096
"""The size limit of a job's metadata, in bytes."""

STATUS_RETENTION = 3_600.0
"""How long the metadata and status of an ended job are kept unless it sets `keep_result`, in seconds."""


def encode_meta(values: ValueSerializer, meta: object, *, besides: Mapping[str, JSON]) -> dict[str, JSON]:
    """Encode metadata that will be merged into `besides`. Raises `InvalidArgument` or `UnserializableJob`."""
    if not isinstance(meta, Mapping) or not all(type(key) is str for key in meta):
        raise InvalidArgument("meta must be a mapping with string keys, such as {'owner': 7}.")
    encoded = {key: values.encode(value, object, "a value of meta") for key, value in meta.items()}
    if size_of({**besides, **encoded}) > MAX_META:
        raise UnserializableJob(
            f"Cannot store meta: it exceeds {MAX_META // 1024} KiB. Keep the data in a table, and store its key."
        )
    return encoded


def encoded_meta_option(meta: Mapping[str, JSON]) -> Metadata:
    """Return the dispatch option that stores this encoded metadata."""
    return {META_OPTION: json.dumps(meta)}


def tracks_status(options: Metadata) -> bool:
    """Whether a dispatch with these options asked for the job's status to outlive the job."""
    return META_OPTION in options or "keep_result" in options
