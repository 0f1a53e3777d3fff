"""The label of each job state, for all pages and commands. JSON, options and URLs have their own, stable values."""

from __future__ import annotations

from typing import Any

from ...driver.history import current_wait
from ...driver.stored import State, StoredJob
from ...records.info import JobInfo
from .lookup.infos import name_status
from .retries import Retry

STATE_LABELS = {State.READY: "ready", State.DELAYED: "delayed", State.WAITING: "in line", State.RESERVED: "running"}
"""The states that stores count. A single delayed job may have a more exact label, which gives the reason."""

WAITING = "waiting"
"""The label of a job that is delayed by its own wait. No other state is called waiting."""

NOT_QUEUED = "not queued"
"""The label of a link or callback that its chain or batch has yet to queue."""

_STATUS_LABELS = {"waiting": NOT_QUEUED, "forgotten": "deleted"}


def label_job(job: StoredJob, now: float) -> str:
    """Return the label of a queued or running job."""
    if job.state is not State.DELAYED:
        return STATE_LABELS[job.state]
    if job.due is None or job.due <= now:
        return STATE_LABELS[State.READY]
    if current_wait(job.history):
        return WAITING
    retry = Retry.of(job)
    return STATE_LABELS[State.DELAYED] if retry is None else retry.state


def label_status(info: JobInfo[Any]) -> str:
    """Return the label of a job that has ended or is not queued yet."""
    status = name_status(info)
    return _STATUS_LABELS.get(status, status)
