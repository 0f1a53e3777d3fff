"""Digests of a job's rows and tags. The dispatch writes them at the start of the body, and the store indexes them."""

from __future__ import annotations

from binascii import b2a_base64
from hashlib import blake2b

REFS = '{"refs":"'
"""The start of a body that has digests. They are separated by commas, and end at the next quote."""

DIGEST_LENGTH = 11

MAX_KEYS = 100
"""How many of a job's rows and tags are indexed."""

MAX_DIGESTS = 2 * MAX_KEYS
"""The job of a tenant has two digests per key: one for the tenant, and one for operators."""


def digest_of(key: str, scope: str = "") -> str:
    """Return the case-sensitive digest of a key such as ``row:order:1234`` or ``tag:vip``.

    A row's last three digits are kept, so that neighbouring rows share a page of the index.
    """
    kept = key[-3:]
    if key[0] == "r" and kept.isascii() and kept.isdigit():
        key = key[:-3]
    else:
        kept = ""
    hashed = blake2b(f"{scope}{key}".encode("utf-8", "surrogatepass"), digest_size=9).digest()
    return b2a_base64(hashed)[: DIGEST_LENGTH - len(kept)].decode() + kept


def digests_in(body: str) -> list[str]:
    """Return the digests at the start of a body. A damaged body has none."""
    if not body.startswith(REFS):
        return []
    text = body[len(REFS) : body.find('"', len(REFS))]
    digests = text.split(",", MAX_DIGESTS - 1)
    is_intact = text.isascii() and text.isprintable() and set(map(len, digests)) == {DIGEST_LENGTH}
    return digests if is_intact else []
