"""The job history in Redis. The scripts that store and end jobs write and trim it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Literal, cast

from ..._internal.ids import split_part_id
from ...driver import PORTION, KeepsHistory
from ...driver.envelope import Ending, Envelope
from ...driver.stored import OutcomeSummary, StoredOutcome
from ...errors import StoreRefused
from ..transitions import chunked
from .client import Server
from .outcome_format import entry_text, parse_outcome, summary_text
from .scripts import Argument, KeyNames, Scripts
from .values import decoded, planned_envelope

_IDS_PER_SEARCH = 200


class RedisOutcomes(KeepsHistory):
    """Keeps outcomes in a log, which is cheap to write and is searched in short steps."""

    _server: Server
    _scripts: Scripts
    _keys: KeyNames

    @property
    def keep_history(self) -> float:
        """How long outcomes are kept, in seconds."""
        return self._scripts.keep_history

    @keep_history.setter
    def keep_history(self, seconds: float) -> None:
        self._scripts.limit_outcomes(seconds, self.max_history)

    @property
    def max_history(self) -> int:
        """Roughly how many outcomes are kept. A job with several digests counts once for each."""
        return self._scripts.max_history

    @max_history.setter
    def max_history(self, size: int) -> None:
        self._scripts.limit_outcomes(self.keep_history, size)

    def find_outcome(self, job_id: str) -> StoredOutcome | None:
        """Search the log until the id is found. The time in an id sets no bound, because the app may have chosen it."""
        found = (stored for _, stored in self._search_log("nearest", job_id) if stored is not None)
        return max(found, key=lambda stored: stored.job_id, default=None)

    def find_by_digest(self, digest: str, *, ended: bool = True) -> Iterator[tuple[str, StoredOutcome | None]]:
        """Return the job ids under this digest, highest first. With `ended`, this searches the log once."""
        if not ended:
            return ((job_id, None) for job_id in self._indexed_ids(digest))
        # Read the whole index first, so that a job that ends meanwhile is found in the log.
        found: dict[str, StoredOutcome | None] = dict.fromkeys(self._indexed_ids(digest))
        for job_id, stored in self._search_log("digest", digest):
            found[job_id] = found.get(job_id) or stored
        return ((job_id, found[job_id]) for job_id in sorted(found, reverse=True))

    def summarize_outcomes(self, since: float) -> list[OutcomeSummary]:
        """Summarize the log back to `since`, in short steps."""
        summaries = []
        segment: Argument = ""
        while self.keep_history and segment != 0:
            segment, *groups = self._scripts.run("summarize_history", repr(since), segment)
            for name, queue, outcome, count, first, last in groups:
                group = decoded(name), decoded(queue), cast("Ending", decoded(outcome))
                summaries.append(OutcomeSummary(*group, count, float(first), float(last)))
        return summaries

    def history_start(self) -> float | None:
        """Return roughly when the oldest outcome was stored, or None if there is none."""
        start = self._scripts.run("history_start") if self.keep_history else None
        return float(start) if start else None

    def record_discarded(self, envelopes: Sequence[Envelope]) -> None:
        """Record jobs that were never stored, unless the server is out of memory."""
        if not self.keep_history:
            return
        for chunk in chunked(envelopes):
            arguments: list[Argument] = [len(chunk)]
            for job in chunk:
                arguments += [job.id, summary_text("discarded", 0, job.name, job.queue), entry_text(job)]
            self._scripts.run("discard", *arguments)

    def planned_callbacks(self, batch_id: str) -> list[Envelope]:
        """Return the callbacks that the batch has not queued, except damaged ones."""
        callbacks = []
        for planned in self._server.run("HMGET", self._keys.key(f"batch:{batch_id}"), "then", "catch", "finally"):
            with suppress(ValueError):
                callbacks.append(planned_envelope(planned or b""))
        return callbacks

    def cancel_planned(self, job_id: str) -> bool:
        """Cancel a link or callback that is not queued yet, in one script."""
        return bool(self._scripts.run("cancel_planned", job_id, *split_part_id(job_id)))

    def _delete_outcomes(self) -> None:
        with suppress(StoreRefused):  # the next worker to start tries again
            self._server.run("UNLINK", *map(self._keys.key, ("refs", "history", "history:tail")))

    def _indexed_ids(self, digest: str) -> Iterator[str]:
        key = self._keys.key("refs")
        end = f"({digest}".encode() + b"\xff"
        while True:
            members = self._server.run("ZREVRANGEBYLEX", key, end, f"[{digest}", "LIMIT", 0, PORTION)
            yield from (decoded(member[len(digest) :]) for member in members)
            if len(members) < PORTION:
                return
            end = b"(" + members[-1]

    def _find_outcomes(self, job_ids: Collection[str]) -> dict[str, StoredOutcome]:
        """Return the latest outcome of each of these jobs that has one."""
        found: dict[str, StoredOutcome] = {}
        for chunk in chunked(list(job_ids), _IDS_PER_SEARCH):
            segment: Argument = ""
            while self.keep_history and segment != 0 and (wanted := set(chunk).difference(found)):
                segment, *matches = self._scripts.run("search_history", "id", segment, len(wanted), *wanted)
                for job_id, head in matches:
                    if (stored := parse_outcome(decoded(job_id), decoded(head))) is not None:
                        found[stored.job_id] = stored
        return found

    def _search_log(
        self, kind: Literal["nearest", "digest"], wanted: str
    ) -> Iterator[tuple[str, StoredOutcome | None]]:
        """Yield the matching entries, newest first."""
        segment: Argument = ""
        while self.keep_history and segment != 0:
            segment, *matches = self._scripts.run("search_history", kind, segment, 1, wanted)
            for job_id, head in matches:
                yield decoded(job_id), parse_outcome(decoded(job_id), decoded(head))
