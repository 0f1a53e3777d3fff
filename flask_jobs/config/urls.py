"""Inspects connection URLs without importing a client library, and keeps their passwords out of messages."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import urlsplit

ENCODE_PASSWORD = "percent-encode special characters in the password with urllib.parse.quote(password, safe='')"

WEBHOOK_URL = "an https:// or http:// URL in ASCII, without spaces or a user name"


def is_webhook_url(url: object) -> bool:
    """Whether the value is a URL that `urllib` can post to."""
    return isinstance(url, str) and re.fullmatch(r"https?://[\w.:\[\]-]+([/?][!-~]*)?", url, re.ASCII) is not None


def mask_password(url: object) -> str:
    """Return the URL as text without its passwords, even if it is malformed."""
    # The text of a SQLAlchemy URL already hides the password before the host, but not one in the query.
    text = re.sub(r"(?is)([?&]\w*(?:password|passwd|pwd)=).*", r"\1***", str(url))
    return re.sub(r"(?s):(?!//).*@", ":***@", text) if isinstance(url, str) else text


def masked_repr(value: object) -> str:
    """Return the `repr` of a rejected setting, masking passwords in case the value is a URL."""
    return repr(mask_password(value)) if isinstance(value, str) else mask_password(repr(value))


def has_unescaped_password(url: str) -> bool:
    """Whether part of the password would be parsed as host, port, path or option, and so appear in errors."""
    if "@" not in url:
        return False
    try:
        # `urlsplit` rejects a list of hosts that includes an IPv6 address.
        parts = urlsplit(re.sub(r"(?<=[@,/])\[[\da-fA-F]*:[\w:.%]*\]", "ipv6", url))
    except ValueError:
        return True
    if ":" not in parts.netloc or url.count("@") == parts.netloc.count("@"):
        return False
    if "@" in parts.fragment or any("@" in option.partition("=")[0] for option in parts.query.split("&")):
        return True
    # An "@" is valid in the value of an option, and in the name of a virtual host or a Sentinel primary.
    has_host = "@" in parts.netloc or parts.netloc.endswith((":5671", ":5672", ":26379"))
    if "@" in parts.path and not (has_host and parts.scheme.endswith(("amqp", "amqps", "sentinel"))):
        return True
    addresses = parts.netloc.rpartition("@")[2].split(",")
    has_ports = all(re.fullmatch(r"[^:]*(:\d*)?", address) for address in addresses)
    return not has_ports or re.search(r"@.*:\d", parts.path) is not None


def resolve_relative_sqlite(url: object) -> Path | None:
    """Return the absolute path of a relative SQLite URL, or None for any other URL."""
    found = re.match(r"sqlite(?:\+\w+)?:///([^?]+)", str(url))
    if found is None:
        return None
    name = getattr(url, "database", found[1]).removeprefix("file:")
    return None if name == ":memory:" or Path(name).root else Path(name).absolute()
