"""Writes and parses the lines of the history's log. `lua/parts/history.lua` describes their format."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import cast

from ...driver.digests import DIGEST_LENGTH, MAX_DIGESTS, REFS
from ...driver.envelope import Ending, Envelope
from ...driver.stored import StoredOutcome
from .scripts import SEPARATOR

_ID_LENGTH = 36

_DIGEST = f"[A-Za-z0-9+/]{{{DIGEST_LENGTH}}}"

_match_digests = re.compile(f'{re.escape(REFS)}({_DIGEST}(?:,{_DIGEST}){{0,{MAX_DIGESTS - 1}}})"').match


@lru_cache(maxsize=1_024)
def summary_text(outcome: Ending, attempts: int, name: str, queue: str) -> bytes:
    """Return what the jobs of one line have in common."""
    fields = [outcome, str(attempts), re.sub(f"[\t\n{SEPARATOR}]", " ", name), queue, ""]
    return SEPARATOR.join(fields).encode("utf-8", "surrogatepass")


def entry_text(job: Envelope) -> str:
    """Return a job's entry. Damaged digests are left out, and so is a job whose id would break the line."""
    if len(job.id) != _ID_LENGTH or not job.id.isprintable():
        return ""
    digests = _match_digests(job.body)
    return f"\t{job.id},{digests[1]}" if digests else f"\t{job.id}"


def parse_outcome(job_id: str, head: str) -> StoredOutcome | None:
    """Parse the time and summary of a line. Returns None if its jobs have no outcome."""
    try:
        at, outcome, attempts, name, queue, retried_as = head.split(SEPARATOR)
        return StoredOutcome(
            job_id=job_id,
            outcome=cast("Ending", outcome),
            at=float(at),
            name=name or None,
            queue=queue or None,
            attempts=int(attempts),
            retried_as=retried_as or None,
        )
    except ValueError:
        return None
