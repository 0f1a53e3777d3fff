"""Escapes characters that the database or the connection cannot encode."""

from __future__ import annotations

import re
from functools import cache

from ....driver import history
from ..compiler import Compiler
from ..statements import OwnTransaction, Transaction

# Maps the servers' character set names to Python codecs. PostgreSQL's WIN1252 and the like map to code pages.
_CODECS = {"latin1": "cp1252", **dict.fromkeys(("KOI8R", "koi8r"), "koi8-r"), "KOI8U": "koi8-u"}
_CODE_PAGE = re.compile(r"WIN(\d+)")

# Characters that Python's codecs support, but the MySQL and MariaDB character sets of the same name do not.
_MISSING_ON_MYSQL = {"greek": "ͺ‘’€₯", "hebrew": "¯", "cp866": "¤№", "cp1256": "ٹڈڑکںھہے"}

_FULL_UNICODE = {"utf8mb4", "UTF8"}

# MySQL character sets limited to the Basic Multilingual Plane, which excludes emoji.
_BMP_ONLY = {"utf8", "utf8mb3", "ucs2"}
_NON_BMP = re.compile("[\U00010000-\U0010ffff]")
_FIRST_KANA = "\u3041"
_CJK_SAMPLE = "\u4e00"
_NOT_ASCII = re.compile("[^\x00-\x7f]")


class Charsets:
    """Escapes characters that the database cannot store, so that every error message and name can be stored."""

    def __init__(self, compile_: Compiler) -> None:
        self._query = compile_.dialect.charsets
        self._own: list[str] | None = None

    def encodable(self, transaction: Transaction, text: str) -> str:
        """Escape characters that the transaction's connection cannot store, and truncate the text if necessary."""
        if text.isascii() or self._query is None:
            return history.storable(text)
        names = self._names(transaction)
        # The truncation marker that `storable` adds may need escaping too.
        return escaped(history.storable(escaped(text, names)), names)

    def _names(self, transaction: Transaction) -> list[str]:
        """Return the character sets that text is converted through before it is stored."""
        assert self._query is not None
        if isinstance(transaction, OwnTransaction) and self._own is not None:
            return self._own
        names = [str(name) for (name,) in transaction.rows(self._query, {})]
        if isinstance(transaction, OwnTransaction):
            self._own = names  # all connections of one engine use the same character sets
        return names


def escaped(text: str, charsets: list[str]) -> str:
    """Escape every character that is missing from at least one of these character sets."""
    for name in charsets:
        text = _escaped(text, name)
    return text


def _escaped(text: str, charset: str) -> str:
    if charset in _FULL_UNICODE:
        return text
    if charset in _BMP_ONLY:
        return _NON_BMP.sub(_escape, text)
    codec = _CODECS.get(charset) or _CODE_PAGE.sub(r"cp\1", charset)
    lacking = _MISSING_ON_MYSQL.get(charset, "")
    return _NOT_ASCII.sub(
        lambda found: found[0] if found[0] not in lacking and _is_encodable(codec, found[0]) else _escape(found), text
    )


def _escape(found: re.Match[str]) -> str:
    return found[0].encode("ascii", "backslashreplace").decode("ascii")


@cache
def _is_encodable(codec: str, character: str) -> bool:
    """Whether the character is known to be in a server's character set, judging by Python's codec."""
    try:
        encoded = character.encode(codec)
    except (LookupError, UnicodeError):
        return False
    if not _is_east_asian(codec):
        return True
    # Servers and Python disagree on symbols and recently added characters, but agree on these letters.
    return len(encoded) == 2 and character.isalpha() and character >= _FIRST_KANA


@cache
def _is_east_asian(codec: str) -> bool:
    return bool(_CJK_SAMPLE.encode(codec, "ignore"))
