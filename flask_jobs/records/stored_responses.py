"""Stores the HTTP response of a caught error from requests or httpx, so that a replayed handler can branch on it.

The stored form is ``["response", module, class, attributes, retry_after]``. Version 0.4.0 treats it as missing. The
request and the other headers are left out, because they may hold secrets.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import reduce
from typing import Any, NoReturn

from .._internal.redaction import redact
from ..serializer.codec import JSON

RESPONSE = "response"

OnMissing = Callable[[str], NoReturn]
"""Called with the name of an attribute that the job reads, but that was not stored."""

_MAX_BODY = 2_048

# The attributes in which the two clients describe the status.
_STATUS = ("ok", "reason", "reason_phrase", "is_success", "is_error", "is_client_error", "is_server_error")


def encode_response(response: Any) -> JSON:
    """Return the stored form of a response, or None for any other object."""
    if type(response) is StoredResponse:
        return response.stored
    cls = type(response)
    with suppress(Exception):  # an unknown object may raise anything
        # Neither client says publicly whether the body has been read, and `text` would read a stream.
        body = vars(response).get("_content")
        attributes: dict[str, JSON] = {"status_code": int(vars(response)["status_code"])}
        for name in _STATUS:
            if isinstance(value := getattr(response, name, NotImplemented), str | bool | None):
                attributes[name] = value
        if isinstance(body, bytes) and len(body) <= _MAX_BODY:
            attributes["text"] = redact(str(response.text))
        retry_after = response.headers.get("Retry-After")
        return [
            RESPONSE,
            cls.__module__,
            cls.__qualname__,
            attributes,
            None if retry_after is None else str(retry_after),
        ]
    return None


class StoredResponse:
    """Stands in for a response. Reading a part that was not stored calls `on_missing`."""

    def __init__(self, stored: JSON, on_missing: OnMissing) -> None:
        _, module, name, attributes, retry_after = self.stored = stored
        self._class: Any = reduce(getattr, name.split("."), sys.modules[module])
        self._on_missing = on_missing
        self.headers = _Headers(retry_after, on_missing)
        vars(self).update(attributes)

    @property  # type: ignore[misc]  # read-only is enough for `isinstance`
    def __class__(self) -> Any:
        """The client's response class."""
        return self._class

    @property
    def content(self) -> bytes:
        """The body, in UTF-8."""
        return str(self.text).encode()

    def json(self, **options: Any) -> Any:
        """Parse the body, or raise the error that the client would."""
        try:
            return json.loads(self.text, **options)
        except json.JSONDecodeError as error:
            client = sys.modules[self._class.__module__.partition(".")[0]]
            raise getattr(client, "JSONDecodeError", type(error))(error.msg, error.doc, error.pos) from None

    def __bool__(self) -> bool:
        """Return False for an error response of requests."""
        return bool(vars(self).get("ok", True))

    def __repr__(self) -> str:
        """Show the status, as the clients do."""
        return f"<Response [{self.status_code}]>"

    def __getattr__(self, name: str) -> Any:
        """Report an attribute that was not stored."""
        if name.startswith("_"):
            raise AttributeError(name)
        self._on_missing(f"response.{name}")


class _Headers(Mapping[str, str]):
    def __init__(self, retry_after: str | None, on_missing: OnMissing) -> None:
        self._retry_after = retry_after
        self._on_missing = on_missing

    def __getitem__(self, name: str) -> str:
        if name.lower() != "retry-after":
            self._on_missing("response.headers")
        if self._retry_after is None:
            raise KeyError(name)
        return self._retry_after

    def __bool__(self) -> bool:
        return True

    def __iter__(self) -> Iterator[str]:
        self._on_missing("response.headers")

    def __len__(self) -> int:
        self._on_missing("response.headers")
