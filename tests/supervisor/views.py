"""Worker threads as a supervisor sees them on the scoreboard."""

from __future__ import annotations

from flask_jobs.scoreboard.layout import HeldEntry, JobStage, Running, ThreadView


def held(state: JobStage, job_id: str = "one") -> HeldEntry:
    return HeldEntry(job_id, f"receipt of {job_id}", "default", "shop.greet", 1, state)


def view(
    *states: JobStage, running: Running | None = None, is_busy: bool = True, pending_token: str | None = None
) -> ThreadView:
    jobs = tuple(held(state, f"job-{number}") for number, state in enumerate(states))
    return ThreadView(0, 1, pending_token, "token", 100.0, jobs, running, is_busy)


def running(limit: float, *, position: int = 0, began: float = 100.0) -> Running:
    return Running(position, began, limit, "")
