"""The ledger, indexed by job and by process."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from tests.chaos.ledger import Line

RACE_WINDOW = 0.005
"""Seconds between a job's last line and the worker recording its completion, or between its reservation and its first
line. A kill or suspension in this window is indistinguishable from one just before or after it.
"""

RACE_WINDOW_CPU = 0.0015
"""The same window in CPU seconds, including taking a lock. Unlike elapsed time, it does not grow on a busy machine."""


@dataclass(frozen=True)
class Hit:
    """A process was killed or suspended between `began` and `ended`, after using `cpu_time` seconds of CPU."""

    began: float
    ended: float
    cpu_time: float | None

    def is_right_after(self, line: Line) -> bool:
        """Whether the fault fell in the race window after this line."""
        if self.ended < line["at"]:
            return False
        is_close = self.cpu_time is not None and self.cpu_time - line["cpu"] <= RACE_WINDOW_CPU
        return is_close or self.began <= line["at"] + RACE_WINDOW


@dataclass
class JobTrace:
    """The ledger lines of one job, in chronological order."""

    made: Line
    taken: list[Line] = field(default_factory=list)
    admitted: list[Line] = field(default_factory=list)
    begins: list[Line] = field(default_factory=list)
    ends: list[Line] = field(default_factory=list)
    hooks: list[Line] = field(default_factory=list)
    cancels: list[Line] = field(default_factory=list)
    pages: list[Line] = field(default_factory=list)
    checkpoints: list[Line] = field(default_factory=list)
    stops: list[Line] = field(default_factory=list)
    exits: list[Line] = field(default_factory=list)
    waits: list[Line] = field(default_factory=list)

    @property
    def label(self) -> str:
        return str(self.made["label"])

    def ended(self, begin: Line) -> Line | None:
        """Return the "end" line that matches this "begin" line, or the "exit" line if the job waits."""
        ends = self.exits or self.ends
        return next((end for end in ends if end["pid"] == begin["pid"] and end["at"] >= begin["at"]), None)

    def first(self, event: str) -> Line | None:
        """Return the first line of this event of a sleep or a wait, if any."""
        return next((line for line in self.waits if line["event"] == event), None)


class Timeline:
    """The whole ledger, by job and by process."""

    def __init__(self, lines: Iterable[Line]) -> None:
        self.jobs: dict[str, JobTrace] = {}
        self.labels: dict[str, str] = {}
        self.faults: Counter[str] = Counter()
        self.reclaimed: Counter[str] = Counter()
        self.lost: Counter[str] = Counter()
        self.skipped: set[str] = set()
        self.old_workers: set[int] = set()
        self.unverified = 0
        self.warnings: list[str] = []
        self.died_with_supervisor: set[int] = set()
        self.broken: set[tuple[str, int]] = set()
        self._last: dict[int, float] = {}
        self._hits: dict[int, list[Hit]] = defaultdict(list)
        self._lists = {"taken": "taken", "begin": "begins", "end": "ends", "hook": "hooks", "cancelled": "cancels"}
        self._lists |= {"page": "pages", "checkpoint": "checkpoints", "admitted": "admitted"}
        self._lists |= {"stopped": "stops", "exit": "exits"}
        self._lists |= dict.fromkeys(("sleeping", "woke", "checking", "waited"), "waits")
        self._lists |= dict.fromkeys(("primary", "fallback", "refused", "accepted"), "waits")
        for line in sorted(lines, key=lambda line: float(line["at"])):
            self._add(line)

    def _add(self, line: Line) -> None:
        self._last[line["pid"]] = line["at"]
        match line["event"]:
            case "made":
                self._trace(line["label"]).made.update(line)
            case "fault":
                self.faults[line["kind"]] += 1
                if line["kind"] in ("kill supervisor", "kill tree"):
                    self.died_with_supervisor.update(line["pids"])
                cpu_time = line.get("computed", [line["cpu"]])
                for pid, cpu in zip(line["pids"], cpu_time, strict=True):
                    self._hits[pid].append(Hit(line["at"], line.get("until", line["at"]), cpu))
            case "reclaimed":
                self.reclaimed[line["id"]] += 1
            case "worker" if line.get("is_old"):
                self.old_workers.add(line["pid"])
            case "skipped":
                self.skipped.add(line["id"])
            case "unverified":
                self.unverified += 1
            case "warned":
                self.warnings.append(line["message"])
            case "broken":
                self.broken.add((line["id"], line["attempt"]))
            case "settlement-lost":
                self.lost[line["id"]] += 1
            case event if event in self._lists:
                trace = self._trace(line["label"])
                getattr(trace, self._lists[event]).append(line)
                if "id" in line:
                    self.labels[line["id"]] = line["label"]

    def _trace(self, label: str) -> JobTrace:
        return self.jobs.setdefault(label, JobTrace({"label": label}))

    def was_hit(self, pid: int, since: float, until: float) -> bool:
        """Whether the process was killed or suspended between these timestamps."""
        return any(hit.began <= until and since <= hit.ended for hit in self._hits.get(pid, ()))

    def was_hit_right_after(self, line: Line) -> bool:
        """Whether the process was killed or suspended in the race window after this line, and got no further."""
        pid, at = line["pid"], line["at"]
        hits = [hit for hit in self._hits.get(pid, ()) if hit.is_right_after(line)]
        return any(not (at < self._last[pid] < hit.began) for hit in hits)

    def has_expired(self, trace: JobTrace) -> bool:
        """Whether a lease of the job has expired.

        The worker that reclaims the job records that, but may be killed first. It is therefore enough that a process
        that held the job died together with its supervisor.
        """
        return any(self.reclaimed[line["id"]] or line["pid"] in self.died_with_supervisor for line in trace.taken)

    def describe_next_fault(self, line: Line) -> str:
        """Describe the first fault that hit the process after this line."""
        pid, at = line["pid"], line["at"]
        hit = min((one for one in self._hits.get(pid, ()) if one.ended >= at), key=lambda one: one.began, default=None)
        if hit is None:
            return f"process {pid} was not struck after it"
        cpu_time = -1 if hit.cpu_time is None else hit.cpu_time - line["cpu"]
        return f"process {pid} was struck {hit.began - at:.4f} s after it and computed for {cpu_time:.4f} s"
