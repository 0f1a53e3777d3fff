"""Verifies the delivery guarantees for each job after a run, using the ledger and the driver."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from flask_jobs.driver.envelope import Hook
from flask_jobs.driver.stored import FailedJob
from tests.chaos.app import PAGES
from tests.chaos.ledger import Line
from tests.chaos.story import Story, Told

# Faults that separate a worker from its store or its supervisor, so that leases may expire.
ENDS_LEASES = frozenset({"kill supervisor", "kill tree", "freeze past lease", "restart server", "cut", "hang"})


@dataclass
class Findings:
    """The violations found, and counts of the anomalies that a fault explains."""

    wrong: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)


class Check:
    """Checks each guarantee in turn."""

    def __init__(self, story: Story, failed: Collection[FailedJob], rows: Iterable[tuple[str, int]] = ()) -> None:
        self._rows = Counter((label, page) for label, page in rows)
        self._story = story
        self._failed = {story.labels.get(job.envelope.id, job.envelope.id): job for job in failed}
        self._may_expire = bool(ENDS_LEASES & story.faults.keys())
        self.found = Findings()

    def all(self) -> Findings:
        """Run all checks."""
        self.found.counts["jobs"] = len(self._story.jobs)
        self.found.counts["leases run out"] = sum(self._story.reclaimed.values())
        self.found.counts["settlements lost"] = sum(self._story.lost.values())
        self.found.counts["releases by workers without the new key"] = self._story.unverified
        for told in self._story.jobs.values():
            if "kind" not in told.made:
                self._say(told, "ran and was never made")
                continue
            self._look_at_the_end(told)
            # Jobs with checkpoints may yield, and finish only after their last ledger line.
            if told.made["kind"] == "resumable":
                self._check_resumption(told)
            elif told.made["kind"] == "atomic":
                self._check_rows(told)
            else:
                self._look_at_the_reruns(told)
                self._look_at_the_attempts(told)
        if not self._may_expire and self._story.reclaimed:
            self._say(None, f"{len(self._story.reclaimed)} leases ran out, though no supervisor died")
        self._look_at_the_chains()
        self._look_at_the_batches()
        self._look_at_the_keys()
        self._look_at_the_partitions()
        return self.found

    def _say(self, told: Told | None, what: str) -> None:
        self.found.wrong.append(what if told is None else f"{told.label}: {what}")

    def _look_at_the_end(self, told: Told) -> None:
        record = self._failed.get(told.label)
        if told.cancels:
            self.found.counts["cancelled"] += 1
            if told.begins and told.begins[-1]["at"] > told.cancels[0]["at"] and not self._was_frozen(told):
                self._say(told, "began after it was cancelled")
        elif told.made["kind"] == "poison":
            self._look_at_the_poison(told, record)
        elif record is not None:
            self._say(told, f"failed: {record.error.type}: {record.error.message}")
        elif not told.ends:
            self._say(told, f"lost; it was taken {len(told.taken)} times and begun {len(told.begins)} times")

    def _check_resumption(self, told: Told) -> None:
        self.found.counts["resumable jobs"] += 1
        self.found.counts["resumable jobs that ran again"] += len(told.begins) > 1
        if not told.cancels and {line["page"] for line in told.pages} != set(range(PAGES)):
            self._say(told, "skipped a page")
        for line in told.pages:
            if any(stored["page"] >= line["page"] and stored["at"] < line["opened_at"] for stored in told.checkpoints):
                self._say(told, f"repeated page {line['page']} after its checkpoint")

    def _check_rows(self, told: Told) -> None:
        self.found.counts["atomic jobs"] += 1
        self.found.counts["atomic jobs that ran again"] += len(told.begins) > 1
        counts = [self._rows[told.label, page] for page in range(PAGES + 1)]
        if max(counts) > 1 or (min(counts) == 0 and not told.cancels):
            self._say(told, f"committed its pages {counts} times")

    def _was_frozen(self, told: Told) -> bool:
        """Whether a worker was frozen just before the job began, so that it could outlive its lease unnoticed."""
        return self._may_expire and any(map(self._story.was_struck_amid, told.taken))

    def _look_at_the_poison(self, told: Told, record: FailedJob | None) -> None:
        self.found.counts["poison"] += 1
        if record is None:
            self._say(told, "lost, and it was poison")
            return
        said = f"{record.error.type}: {record.error.message}"
        is_named = "WorkerDied" in record.error.type and "SIGKILL" in record.error.message
        if not is_named and not (self._may_expire and self._story.has_expired(told)):
            self._say(told, f"failed without the signal named: {said}")
        if len(told.hooks) > 1:
            self._say(told, f"failed() was called {len(told.hooks)} times")
        if not told.hooks:
            # At most once: the hook is recorded before it is called, and the caller may be killed in between.
            self.found.counts[f"failed() not called, and noted as {record.hook.value}"] += 1
        if not told.hooks and record.hook is Hook.PENDING and not self._may_expire:
            self._say(told, "failed() was never called")
        missing = told.made["attempts"] - len(told.begins)
        if missing != self._unseen(told, range(1, told.made["attempts"] + 1)):
            self._say(told, f"began {len(told.begins)} times, not {told.made['attempts']}")

    def _look_at_the_reruns(self, told: Told) -> None:
        for before, after in pairwise(told.begins):
            end = told.ended(before)
            if end is not None and end["at"] < after["at"]:
                self.found.counts["finished and run again"] += 1
                self._explain(told, end, f"ended in attempt {end['attempt']} and ran again")
            elif self._story.was_struck(before["pid"], before["at"], after["at"]):
                self.found.counts["cut off and run again"] += 1
            elif (before["id"], before["attempt"]) in self._story.broken:
                self.found.counts["failed for want of its store and run again"] += 1
            elif not self._expired(told):
                self._say(told, f"ran again while attempt {before['attempt']} was alive")

    def _explain(self, told: Told, line: Line, what: str) -> None:
        if self._story.was_struck_amid(line):
            self.found.counts["  of these, killed in that very moment"] += 1
        elif self._expired(told):
            self.found.counts["  of these, a lease ran out"] += 1
        else:
            self._say(told, f"{what}; {self._story.after(line)}")

    def _expired(self, told: Told) -> bool:
        return self._may_expire and self._story.has_expired(told)

    def _look_at_the_attempts(self, told: Told) -> None:
        highest = 0
        for begin in told.begins:
            skipped = range(highest + 1, begin["attempt"])
            if skipped:
                self._look_at_the_skipped(told, skipped)
            highest = max(highest, begin["attempt"])

    def _look_at_the_skipped(self, told: Told, skipped: range) -> None:
        """Explain attempts that were counted but wrote no "begin" line."""
        counts = self.found.counts
        counts["attempts charged that did not begin"] += len(skipped)
        unseen = self._unseen(told, skipped)
        broken = sum((line["id"], attempt) in self._story.broken for line in told.taken[:1] for attempt in skipped)
        counts["  of these, killed between taking and beginning"] += unseen
        counts["  of these, a middleware had lost its store"] += broken
        if unseen + broken >= len(skipped):
            return
        if self._expired(told):
            counts["  of these, a lease ran out"] += len(skipped) - unseen - broken
        else:
            self._say(
                told, f"attempts {list(skipped)} were charged and had not begun; {self._last_words(told, skipped)}"
            )

    def _last_words(self, told: Told, attempts: Collection[int]) -> str:
        taken = [line for line in told.taken if line["attempt"] in attempts]
        return "; ".join(self._story.after(line) for line in taken) or "no worker had taken it"

    def _unseen(self, told: Told, attempts: Collection[int]) -> int:
        """How many of these attempts were killed on entering `handle()`, before its first ledger line."""
        begun = {(line["attempt"], line["pid"]) for line in told.begins}
        unseen = {
            line["attempt"]
            for line in (*told.taken, *told.admitted)
            if (line["attempt"], line["pid"]) not in begun and self._story.was_struck_amid(line)
        }
        return len(unseen & set(attempts) - {line["attempt"] for line in told.begins})

    def _by(self, name: str) -> Iterator[tuple[str, list[Told]]]:
        groups: dict[str, list[Told]] = defaultdict(list)
        for told in self._story.jobs.values():
            if name in told.made:
                groups[told.made[name]].append(told)
        yield from groups.items()

    def _look_at_the_chains(self) -> None:
        for name, links in self._by("chain"):
            self.found.counts["chains"] += 1
            links.sort(key=lambda told: int(told.made["link"]))
            for before, after in pairwise(links):
                if before.ends and after.begins and after.begins[0]["at"] < before.ends[0]["at"]:
                    self._say(after, f"began before the link before it had ended, in {name}")

    def _look_at_the_batches(self) -> None:
        sizes = dict(self._by("batch"))
        for name, callbacks in self._by("of"):
            self.found.counts["batches"] += 1
            failed = sum(member.made["kind"] == "poison" for member in sizes[name])
            for told in callbacks:
                for end in told.ends:
                    wanted = self._counts(len(sizes[name]), failed, told.made["role"], end["counts"])
                    if end["counts"] != wanted:
                        self._say(told, f"found {end['counts']} in {name}, not {wanted}")

    @staticmethod
    def _counts(total: int, failed: int, role: str, found: dict[str, int]) -> dict[str, int]:
        if role == "catch":  # it runs at the first failure, while other members still wait
            done = found["done"]
            return {"total": total, "pending": total - failed - done, "done": done, "failed": failed, "skipped": 0}
        return {"total": total, "pending": 0, "done": total - failed, "failed": failed, "skipped": 0}

    def _look_at_the_partitions(self) -> None:
        for key, jobs in self._by("key"):
            ordered = [told for told in jobs if told.made["kind"] == "ordered" and told.ends and not told.cancels]
            for before, after in pairwise(ordered):
                if after.begins[0]["at"] < before.ends[0]["at"]:
                    self._say(after, f"overtook {before.label} in the partition {key}")

    def _look_at_the_keys(self) -> None:
        """Check that jobs with the same key never overlap. A run that was killed does not count."""
        for key, jobs in self._by("key"):
            for kind in ("unique", "exclusive", "ordered"):
                runs = [
                    (begin["at"], told.ended(begin), told)
                    for told in jobs
                    if told.made["kind"] == kind
                    for begin in told.begins
                ]
                runs.sort(key=lambda run: run[0])
                for (_, end, first), (at, _, second) in pairwise(runs):
                    if end is not None and at < end["at"] and first is not second:
                        self._say(second, f"ran beside {first.label}, which has the same key {key}")
