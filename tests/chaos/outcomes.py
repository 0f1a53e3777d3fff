"""Compares the stored outcome of each job id with the ledger."""

from __future__ import annotations

from collections.abc import Callable

from tests.chaos.check import Findings
from tests.chaos.timeline import JobTrace, Timeline


def check_outcomes(timeline: Timeline, outcome_of: Callable[[str], str | None], findings: Findings) -> None:
    """Add a violation for each outcome that contradicts the ledger, or is missing without an old worker's part."""
    for job_id in sorted(timeline.labels.keys() | timeline.skipped):
        label, outcome = timeline.labels.get(job_id, job_id), outcome_of(job_id)
        findings.counts[f"outcome: {outcome or 'unknown'}"] += 1
        allowed = _allowed_outcomes(timeline, timeline.jobs.get(label))
        if outcome not in allowed:
            findings.violations.append(f"{label}: the outcome of {job_id} is {outcome}, not one of {allowed}")


def _allowed_outcomes(timeline: Timeline, trace: JobTrace | None) -> list[str | None]:
    if trace is not None and trace.cancels:
        return ["cancelled"]
    if trace is None or (trace.made.get("expires") and not trace.begins):
        # A worker may be killed before it has noted why it skipped the job.
        unstarted = ["expired", "skipped", None] if timeline.old_workers else ["expired", "skipped"]
        # A job can be stopped in its middleware, before it begins or expires.
        return [*unstarted, "failed"] if trace is not None and trace.stops else unstarted
    if not trace.ends:
        return ["failed"]
    allowed: list[str | None] = ["succeeded"]
    if trace.stops:  # the stop may arrive after the job's last line
        allowed.append("failed")
    # An atomic job that has committed can be settled by a worker that writes no line about it.
    may_end_unseen = trace.made.get("kind") == "atomic" and any(
        timeline.was_hit(end["pid"], end["at"], float("inf")) or timeline.has_expired(trace) for end in trace.ends
    )
    if any(line["pid"] in timeline.old_workers for line in trace.taken) or (timeline.old_workers and may_end_unseen):
        allowed.append(None)
    return allowed
