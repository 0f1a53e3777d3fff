"""Keeps lease renewals beside a SQLite database while another transaction holds its write lock.

The transaction that holds the lock cannot renew the leases itself, because it may roll back or belong to another
program. A blocked renewal is therefore saved as a file in the directory `<database>-leases`. Each of the driver's
transactions applies these files first, so no worker can mistake a blocked lease for an expired one.

A file is a JSON object that maps receipts to expiry times. It never changes, and applying it twice is harmless.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import sqlalchemy as sa

from ...errors import StoreRefused
from .compiler import Compiler, constant, parameter
from .rows import JobRow
from .schema import RESERVED, jobs
from .statements import Transaction


class DeferredRenewals:
    """The renewals that have not reached the database file at `path` yet."""

    def __init__(self, compile_: Compiler, path: str) -> None:
        self._directory = f"{os.path.realpath(path)}-leases"
        self._extend = compile_(_extend_lease())

    def add(self, expiries: Mapping[str, float]) -> None:
        """Save the new expiry time of each receipt. Other processes see all of them or none."""
        draft = Path(self._directory, os.urandom(16).hex())
        try:
            draft.parent.mkdir(exist_ok=True)
            draft.write_text(json.dumps(expiries), "utf-8")
            draft.replace(draft.with_suffix(".json"))
        except OSError as error:
            self.remove([draft])
            raise StoreRefused(
                f"The database is locked, and the renewal could not be saved in {self._directory} ({error}). "
                "Check the directory's permissions and the free disk space."
            ) from error

    def read(self) -> dict[str, float]:
        """Return the latest expiry time of each receipt. Call this before reading the rows that they may move to."""
        return _read_expiries(self._list_files())

    def apply(self, transaction: Transaction) -> Sequence[Path]:
        """Write the renewals to the database, and return the files to `remove` after the commit."""
        if files := self._list_files():
            for receipt, until in _read_expiries(files).items():
                seq, _, holder = receipt.partition(":")
                if seq.isdecimal():
                    transaction.run(self._extend, {"row_seq": int(seq), "holder": holder, "until": until})
        return files

    def remove(self, files: Sequence[Path]) -> None:
        """Delete these files, and the directory if it is then empty."""
        with suppress(OSError):  # a later transaction removes what is left
            for file in files:
                file.unlink(missing_ok=True)
            Path(self._directory).rmdir()

    def _list_files(self) -> Sequence[Path]:
        if not os.access(self._directory, os.R_OK):  # the cheapest check, because every transaction makes it
            return ()
        try:
            return [file for file in Path(self._directory).iterdir() if file.suffix == ".json"]
        except OSError:  # another process has just removed it
            return ()


def with_renewals(row: JobRow, expiries: Mapping[str, float]) -> JobRow:
    """Return the row as it will be once these renewals are applied."""
    if row.state != RESERVED:
        return row
    renewed = [until for receipt, until in expiries.items() if receipt.startswith(f"{row.seq}:")]
    return row._replace(at=max([row.at, *renewed]))


def _read_expiries(files: Sequence[Path]) -> dict[str, float]:
    expiries: dict[str, float] = {}
    for file in files:
        # Another process may have applied and removed the file, or a power failure may have truncated it.
        with suppress(OSError, ValueError, TypeError):
            for receipt, until in dict(json.loads(file.read_bytes())).items():
                expiries[receipt] = max(until, expiries.get(receipt, 0.0))
    return expiries


def _extend_lease() -> sa.Update:
    until = parameter("until", sa.Double)
    is_live = (
        jobs.c.seq == parameter("row_seq", sa.BigInteger),
        jobs.c.token == parameter("holder", sa.String),
        jobs.c.state == constant(RESERVED),
    )
    return sa.update(jobs).where(*is_live, jobs.c.at < until).values(at=until)
