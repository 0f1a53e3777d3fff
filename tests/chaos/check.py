"""Verifies the delivery guarantees for each job after a run, using the ledger and the driver."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from flask_jobs.driver.envelope import Event, Hook
from flask_jobs.driver.stored import FailedJob
from tests.chaos.app import NAP, PAGES, SLOTS
from tests.chaos.ledger import Line
from tests.chaos.timeline import JobTrace, Timeline

# Faults that separate a worker from its store or its supervisor, so that leases may expire.
LEASE_EXPIRING_FAULTS = frozenset(
    {"kill supervisor", "kill tree", "freeze past lease", "restart server", "cut", "hang"}
)

# By how many seconds a job's estimate of the store's time may differ from the ledger's clock.
_CLOCK_TOLERANCE = 0.02


@dataclass
class Findings:
    """The violations found, and counts of the anomalies that a fault explains."""

    violations: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)


class Check:
    """Checks each guarantee in turn."""

    def __init__(self, timeline: Timeline, failed: Collection[FailedJob], rows: Iterable[tuple[str, int]] = ()) -> None:
        self._rows = Counter((label, page) for label, page in rows)
        self._timeline = timeline
        self._failed = {timeline.labels.get(job.envelope.id, job.envelope.id): job for job in failed}
        self._may_expire = bool(LEASE_EXPIRING_FAULTS & timeline.faults.keys())
        self.findings = Findings()

    def all(self) -> Findings:
        """Run all checks."""
        self.findings.counts["jobs"] = len(self._timeline.jobs)
        self.findings.counts["leases run out"] = sum(self._timeline.reclaimed.values())
        self.findings.counts["settlements lost"] = sum(self._timeline.lost.values())
        self.findings.counts["releases by workers without the new key"] = self._timeline.unverified
        for trace in self._timeline.jobs.values():
            if "kind" not in trace.made:
                self._report(trace, "ran and was never made")
                continue
            self._check_outcome(trace)
            # Jobs with checkpoints may yield, and finish only after their last ledger line.
            if trace.made["kind"] == "resumable":
                self._check_resumption(trace)
            elif trace.made["kind"] == "atomic":
                self._check_rows(trace)
            elif trace.made["kind"] == "waiting":
                self._check_waits(trace)
            else:
                self._check_reruns(trace)
                self._check_attempts(trace)
        if not self._may_expire and self._timeline.reclaimed:
            self._report(None, f"{len(self._timeline.reclaimed)} leases ran out, though no supervisor died")
        self._check_warnings()
        self._check_chains()
        self._check_batches()
        self._check_keys()
        self._check_partitions()
        self._check_lines()
        self._check_guards()
        return self.findings

    def _report(self, trace: JobTrace | None, message: str) -> None:
        self.findings.violations.append(message if trace is None else f"{trace.label}: {message}")

    def _check_outcome(self, trace: JobTrace) -> None:
        record = self._failed.get(trace.label)
        if trace.cancels:
            self.findings.counts["cancelled"] += 1
            if trace.begins and trace.begins[-1]["at"] > trace.cancels[0]["at"] and not self._was_frozen(trace):
                self._report(trace, "began after it was cancelled")
        elif trace.made["kind"] == "poison":
            self._check_poison(trace, record)
        elif trace.stops and record is not None and record.error.type.endswith("JobStopped"):
            self.findings.counts["stopped"] += 1
        elif record is not None:
            self._report(trace, f"failed: {record.error.type}: {record.error.message}")
        elif trace.made.get("expires") and not trace.begins:
            self.findings.counts["expired"] += 1
        elif not trace.ends:
            self._report(trace, f"lost; it was taken {len(trace.taken)} times and begun {len(trace.begins)} times")

    def _check_resumption(self, trace: JobTrace) -> None:
        self.findings.counts["resumable jobs"] += 1
        self.findings.counts["resumable jobs that ran again"] += len(trace.begins) > 1
        self._check_pages(trace, () if trace.cancels else range(PAGES))

    def _check_pages(self, trace: JobTrace, expected: Iterable[int]) -> None:
        if set(expected) - {line["page"] for line in trace.pages}:
            self._report(trace, "skipped a page")
        for line in trace.pages:
            if any(stored["page"] >= line["page"] and stored["at"] < line["opened_at"] for stored in trace.checkpoints):
                self._report(trace, f"repeated page {line['page']} after its checkpoint")

    def _check_rows(self, trace: JobTrace) -> None:
        self.findings.counts["atomic jobs"] += 1
        self.findings.counts["atomic jobs that ran again"] += len(trace.begins) > 1
        self._check_committed_pages(trace, is_complete=not trace.cancels)

    def _check_committed_pages(self, trace: JobTrace, *, is_complete: bool) -> None:
        counts = [self._rows[trace.label, page] for page in range(PAGES + 1)]
        if max(counts) > 1 or (min(counts) == 0 and is_complete):
            self._report(trace, f"committed its pages {counts} times")

    def _check_waits(self, trace: JobTrace) -> None:
        made, counts = trace.made, self.findings.counts
        counts[f"waiting jobs, {'atomic' if made['is_atomic'] else 'plain'}, guard: {made['guard']}"] += 1
        self._check_duration(trace, trace.first("sleeping"), trace.first("woke"), least=NAP, what="slept for")
        results = [line for line in trace.waits if line["event"] == "waited"]
        if timeout := next((line for line in results if not line["is_met"]), None):
            counts["waits that timed out"] += 1
            self._check_duration(trace, trace.first("checking"), timeout, least=made["timeout"], what="timed out after")
        if len({line["is_met"] for line in results}) > 1:
            self._report(trace, "its wait was both met and timed out")
        self._check_stop(trace)
        self._check_steps(trace)
        self._check_fallback(trace)
        self._check_back_off(trace)

    def _check_fallback(self, trace: JobTrace) -> None:
        """Check the attempts that began after the fallback. An earlier one may have outlived its lease."""
        if (fallback := trace.first("fallback")) is None:
            return
        self.findings.counts["fallbacks"] += 1
        if any(line["event"] == "primary" and line["opened_at"] > fallback["at"] for line in trace.waits):
            self._report(trace, "ran its primary step after the fallback had begun")

    def _check_back_off(self, trace: JobTrace) -> None:
        if trace.first("refused") is None:
            return
        self.findings.counts["back-offs"] += 1
        if trace.ends and trace.first("accepted") is None:
            self._report(trace, "did not retry its step after the back-off")

    def _check_warnings(self) -> None:
        for message in self._timeline.warnings:
            self._report(None, f"a job that follows the replay rules got a warning: {message}")

    def _check_duration(
        self, trace: JobTrace, start: Line | None, end: Line | None, *, least: float, what: str
    ) -> None:
        if start and end and (seconds := end["at"] - start["at"]) < least - _CLOCK_TOLERANCE:
            self._report(trace, f"{what} only {seconds:.3f} s instead of {least:g} s")

    def _check_stop(self, trace: JobTrace) -> None:
        """Check that a stopped job does not resume. An attempt that a worker had already started may still begin."""
        late = [begin for begin in trace.begins if trace.stops and begin["at"] > trace.stops[0]["at"]]
        if len(late) > 1 and not self._expired(trace):
            self._report(trace, f"began {len(late)} times after it was stopped")

    def _check_steps(self, trace: JobTrace) -> None:
        is_complete = bool(trace.ends) and not trace.cancels and trace.label not in self._failed
        if trace.made["is_atomic"]:
            self._check_committed_pages(trace, is_complete=is_complete)
        else:
            self._check_pages(trace, range(PAGES + 1) if is_complete else ())

    def _check_guards(self) -> None:
        """Check that a job holds its lock during each attempt, and its unique key or partition until it ends."""
        for key, jobs in self._group_by("key"):
            if (guard := jobs[0].made.get("guard")) in SLOTS:
                self._check_limit(jobs, key, SLOTS[guard])
            elif guard in ("unique", "ordered"):
                ended = [trace for trace in jobs if trace.ends and not trace.cancels and not trace.stops]
                for before, after in pairwise(ended):
                    if after.begins[0]["at"] < before.ends[0]["at"]:
                        self._report(after, f"began while {before.label} held the key {key}")

    def _was_frozen(self, trace: JobTrace) -> bool:
        """Whether a worker was frozen just before the job began, so that it could outlive its lease unnoticed."""
        return self._may_expire and any(map(self._timeline.was_hit_right_after, trace.taken))

    def _check_poison(self, trace: JobTrace, record: FailedJob | None) -> None:
        self.findings.counts["poison"] += 1
        if record is None:
            self._report(trace, "lost, and it was poison")
            return
        error = f"{record.error.type}: {record.error.message}"
        is_named = "WorkerDied" in record.error.type and "SIGKILL" in record.error.message
        if not is_named and not (self._may_expire and self._timeline.has_expired(trace)):
            self._report(trace, f"failed without the signal named: {error}")
        if len(trace.hooks) > 1:
            self._report(trace, f"failed() was called {len(trace.hooks)} times")
        if not trace.hooks:
            # At most once: the hook is recorded before it is called, and the caller may be killed in between.
            self.findings.counts[f"failed() not called, and noted as {record.hook.value}"] += 1
        if not trace.hooks and record.hook is Hook.PENDING and not self._may_expire:
            self._report(trace, "failed() was never called")
        missing = trace.made["attempts"] + self._count_refunded_begins(trace, record) - len(trace.begins)
        if missing != self._count_killed_on_entry(trace, range(1, trace.made["attempts"] + 1)):
            self._report(trace, f"began {len(trace.begins)} times, not {trace.made['attempts']}")

    def _count_refunded_begins(self, trace: JobTrace, record: FailedJob) -> int:
        """Return 1 if the job repeated the attempt of its first death, which is refunded if other jobs were running."""
        first = next((entry for entry in record.history if entry.event is Event.WORKER_DIED), None)
        if first is None or "does not count" not in first.reason:
            return 0
        return int(sum(begin["attempt"] == first.attempt for begin in trace.begins) > 1)

    def _check_reruns(self, trace: JobTrace) -> None:
        for before, after in pairwise(trace.begins):
            end = trace.ended(before)
            if end is not None and end["at"] < after["at"]:
                self.findings.counts["finished and run again"] += 1
                self._explain(trace, end, f"ended in attempt {end['attempt']} and ran again")
            elif self._timeline.was_hit(before["pid"], before["at"], after["at"]):
                self.findings.counts["cut off and run again"] += 1
            elif (before["id"], before["attempt"]) in self._timeline.broken:
                self.findings.counts["failed for want of its store and run again"] += 1
            elif not self._expired(trace):
                self._report(trace, f"ran again while attempt {before['attempt']} was alive")

    def _explain(self, trace: JobTrace, line: Line, message: str) -> None:
        if self._timeline.was_hit_right_after(line):
            self.findings.counts["  of these, killed in that very moment"] += 1
        elif self._expired(trace):
            self.findings.counts["  of these, a lease ran out"] += 1
        else:
            self._report(trace, f"{message}; {self._timeline.describe_next_fault(line)}")

    def _expired(self, trace: JobTrace) -> bool:
        return self._may_expire and self._timeline.has_expired(trace)

    def _check_attempts(self, trace: JobTrace) -> None:
        highest = 0
        for begin in trace.begins:
            skipped = range(highest + 1, begin["attempt"])
            if skipped:
                self._check_skipped_attempts(trace, skipped)
            highest = max(highest, begin["attempt"])

    def _check_skipped_attempts(self, trace: JobTrace, skipped: range) -> None:
        """Explain attempts that were counted but wrote no "begin" line."""
        counts = self.findings.counts
        counts["attempts charged that did not begin"] += len(skipped)
        unseen = self._count_killed_on_entry(trace, skipped)
        broken = sum((line["id"], attempt) in self._timeline.broken for line in trace.taken[:1] for attempt in skipped)
        counts["  of these, killed between taking and beginning"] += unseen
        counts["  of these, a middleware had lost its store"] += broken
        if unseen + broken >= len(skipped):
            return
        if self._expired(trace):
            counts["  of these, a lease ran out"] += len(skipped) - unseen - broken
        else:
            self._report(
                trace,
                f"attempts {list(skipped)} were charged and had not begun; {self._describe_faults(trace, skipped)}",
            )

    def _describe_faults(self, trace: JobTrace, attempts: Collection[int]) -> str:
        taken = [line for line in trace.taken if line["attempt"] in attempts]
        return "; ".join(self._timeline.describe_next_fault(line) for line in taken) or "no worker had taken it"

    def _count_killed_on_entry(self, trace: JobTrace, attempts: Collection[int]) -> int:
        """How many of these attempts were killed on entering `handle()`, before its first ledger line."""
        begun = {(line["attempt"], line["pid"]) for line in trace.begins}
        unseen = {
            line["attempt"]
            for line in (*trace.taken, *trace.admitted)
            if (line["attempt"], line["pid"]) not in begun and self._timeline.was_hit_right_after(line)
        }
        return len(unseen & set(attempts) - {line["attempt"] for line in trace.begins})

    def _group_by(self, name: str) -> Iterator[tuple[str, list[JobTrace]]]:
        groups: dict[str, list[JobTrace]] = defaultdict(list)
        for trace in self._timeline.jobs.values():
            if name in trace.made:
                groups[trace.made[name]].append(trace)
        yield from groups.items()

    def _check_chains(self) -> None:
        for name, links in self._group_by("chain"):
            self.findings.counts["chains"] += 1
            links.sort(key=lambda trace: int(trace.made["link"]))
            for before, after in pairwise(links):
                if before.ends and after.begins and after.begins[0]["at"] < before.ends[0]["at"]:
                    self._report(after, f"began before the link before it had ended, in {name}")

    def _check_batches(self) -> None:
        sizes = dict(self._group_by("batch"))
        for name, callbacks in self._group_by("of"):
            self.findings.counts["batches"] += 1
            failed = sum(member.made["kind"] == "poison" for member in sizes[name])
            for trace in callbacks:
                for end in trace.ends:
                    expected = self._expected_counts(len(sizes[name]), failed, trace.made["role"], end["counts"])
                    if end["counts"] != expected:
                        self._report(trace, f"found {end['counts']} in {name}, not {expected}")

    @staticmethod
    def _expected_counts(total: int, failed: int, role: str, found: dict[str, int]) -> dict[str, int]:
        if role == "catch":  # it runs at the first failure, while other members still wait
            done = found["done"]
            return {"total": total, "pending": total - failed - done, "done": done, "failed": failed, "skipped": 0}
        return {"total": total, "pending": 0, "done": total - failed, "failed": failed, "skipped": 0}

    def _check_partitions(self) -> None:
        for key, jobs in self._group_by("key"):
            ordered = [trace for trace in jobs if trace.made["kind"] == "ordered" and trace.ends and not trace.cancels]
            for before, after in pairwise(ordered):
                if after.begins[0]["at"] < before.ends[0]["at"]:
                    self._report(after, f"overtook {before.label} in the partition {key}")

    def _check_lines(self) -> None:
        for key, jobs in self._group_by("key"):
            for kind, slots in SLOTS.items():
                contenders = [trace for trace in jobs if trace.made["kind"] == kind]
                self._check_limit(contenders, key, slots)
                self._count_contention(contenders, kind)

    def _check_limit(self, contenders: Iterable[JobTrace], key: str, slots: int) -> None:
        """Check that at most `slots` jobs ran concurrently. A run that was killed or lost its lease holds no slot."""
        runs = [
            (begin["at"], end["at"], trace)
            for trace in contenders
            for begin in trace.begins
            if (end := trace.ended(begin)) is not None and not self._may_have_lost_lease(trace, end)
        ]
        running: list[tuple[float, str]] = []
        for began, ended, trace in sorted(runs, key=lambda run: run[0]):
            running = [(until, label) for until, label in running if until > began]
            if len(running) >= slots:
                others = ", ".join(label for _, label in running)
                self._report(trace, f"ran beside {others}, although the key {key} has a limit of {slots}")
            running.append((ended, trace.label))

    def _may_have_lost_lease(self, trace: JobTrace, end: Line) -> bool:
        """Whether the run may have outlived its lease, which frees its lock even if no worker reclaims the job."""
        taken = max(line["at"] for line in trace.taken if line["pid"] == end["pid"] and line["at"] <= end["at"])
        return self._expired(trace) or (self._may_expire and self._timeline.was_hit(end["pid"], taken, end["at"]))

    def _count_contention(self, contenders: Iterable[JobTrace], kind: str) -> None:
        for trace in contenders:
            in_line = [end for end in trace.ends if end["was_in_line"]]
            counts = {
                f"{kind} jobs": 1,
                f"{kind} jobs that were blocked": len(trace.taken) > len(trace.admitted),
                f"{kind} jobs that were cancelled": bool(trace.cancels),
                f"{kind} jobs that ran from a line": bool(in_line),
                f"{kind} jobs that ran from a line on an old worker": any(end["is_old"] for end in in_line),
            }
            self.findings.counts.update({what: int(amount) for what, amount in counts.items()})

    def _check_keys(self) -> None:
        """Check that jobs with the same key never overlap. A run that was killed does not count."""
        for key, jobs in self._group_by("key"):
            for kind in ("unique", "exclusive", "ordered"):
                runs = [
                    (begin["at"], trace.ended(begin), trace)
                    for trace in jobs
                    if trace.made["kind"] == kind
                    for begin in trace.begins
                ]
                runs.sort(key=lambda run: run[0])
                for (_, end, first), (at, _, second) in pairwise(runs):
                    if end is not None and at < end["at"] and first is not second:
                        self._report(second, f"ran beside {first.label}, which has the same key {key}")
