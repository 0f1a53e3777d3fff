"""Findings: problems that need an operator's attention, with advice on fixing them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

UNSUCCESSFUL = "unsuccessful-job"
"""The kind of the general finding about a job name, which applies if no other finding explains the problem."""

# The kinds of findings that mean jobs are lost, failing or not running. Root causes rank above their symptoms.
_URGENT = {
    "store": "The store needs attention",
    "unserved-queue": "A queue has no workers",
    "stalled-jobs": "Jobs are not running",
    "discarded-jobs": "Jobs are lost for lack of a commit",
    "failing-attempts": "Many attempts are failing",
    "stopped-partition": "A partition is stopped",
    "stalled-partition": "A partition is held up",
    "new-failure": "New failure since the last deploy",
    "rising-failure": "Failures are spiking",
    UNSUCCESSFUL: "A job is not succeeding",
    "dying-workers": "Workers keep crashing",
    "silent-host": "A host is not reporting",
    "schedule": "A schedule is not running",
    "schedule-row": "A schedule skips rows",
    "clock": "Clocks are out of sync",
}

_LESS_URGENT = {
    "late-queue": "A queue has high latency",
    "missed-runs": "A schedule missed runs",
    "long-job": "A job is unusually slow",
    "paused-queue": "A queue is still paused",
    "old-code": "Workers are running old code",
}

_TITLES = _URGENT | _LESS_URGENT

KINDS = tuple(_TITLES)
"""The kinds of findings about a running system, highest impact first."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A short description of a problem, with advice on fixing it. `str()` returns both.

    `kind` is the stable name of the rule that found the problem. `subject` is a job name, job id, queue or option.
    `title` is a short headline that defaults to the title for `kind`. `affected` counts the jobs or attempts, if known.
    `job_name` is set if the finding explains why jobs of that name do not succeed. `cause` tells unrelated findings
    of one kind and subject apart. `has_recovered` means that the job has succeeded since the reported failures.
    `error_key` is shared by findings with the same innermost error, and `is_repeat` marks those that another of them
    already mentions. `may_be_intended` makes a finding of an urgent kind a warning.
    """

    kind: str
    problem: str
    advice: str = ""
    subject: str | None = None
    connection: str | None = None
    title: str = ""
    affected: int = 0
    job_name: str | None = None
    cause: str = ""
    has_recovered: bool = False
    error_key: str = ""
    is_repeat: bool = False
    may_be_intended: bool = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "title", self.title or _TITLES.get(self.kind, "Configuration problem"))

    def __str__(self) -> str:
        """Return the problem followed by the advice."""
        return f"{self.problem} {self.advice}".rstrip()

    @property
    def detail(self) -> str:
        """The problem without the title, to display below the title. Logs and signals need the whole `problem`."""
        rest = self.problem.removeprefix(f"{self.title}: ")
        return rest if rest == self.problem else f"{rest[:1].upper()}{rest[1:]}"

    @property
    def is_urgent(self) -> bool:
        """Whether jobs will fail, or not run, until an operator intervenes."""
        return self.kind not in _LESS_URGENT and not self.may_be_intended


def worst_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sort runtime findings by severity.

    Store problems come first. The rest are ordered by urgency, number of affected jobs, and kind.
    """
    return sorted(
        findings, key=lambda one: (one.kind != "store", not one.is_urgent, -one.affected, KINDS.index(one.kind))
    )
