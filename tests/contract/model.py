"""A reference model of unique keys, partitions, lines, chains and batches, written from the manual."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from flask_jobs import clock


@dataclass(frozen=True)
class Traits:
    """The features that a job uses. All jobs with the same `unique` mode share one key."""

    unique: str | None = None
    partition: str | None = None
    stops: bool = False
    is_limited: bool = False


@dataclass(eq=False)
class ModelJob:
    """A job across its retries. `state` is planned, queued, running, failed, done or removed."""

    number: int
    traits: Traits
    queue: str = "default"
    state: str = "planned"
    outcome: str | None = None
    due: float = 0.0
    has_failed: bool = False
    next_link: ModelJob | None = None
    catch: ModelJob | None = None
    batch: ModelBatch | None = field(default=None, repr=False)


@dataclass(eq=False)
class ModelBatch:
    members: list[ModelJob]
    then: ModelJob
    finally_: ModelJob
    allow_failures: bool
    is_cancelled: bool = False

    @property
    def is_finished(self):
        return all(job.has_failed or job.state in ("done", "removed") for job in self.members)


class Model:
    def __init__(self):
        self.jobs = []
        self.failed = []
        self.holders = {}
        self.partitions = defaultdict(list)
        self.is_paused = False

    def plan(self, traits, queue="default"):
        self.jobs.append(ModelJob(len(self.jobs), traits, queue))
        return self.jobs[-1]

    def plan_callback(self):
        return self.plan(Traits(), "callbacks")

    def in_state(self, *states):
        return [job for job in self.jobs if job.state in states]

    def runnable(self):
        return [
            job
            for job in self.in_state("queued")
            if job.due <= clock.now()
            and not (self.is_paused and job.queue == "default")
            and (job.traits.partition is None or self.partitions[job.traits.partition][0] is job)
        ]

    def push(self, job, delay=0):
        """Queue the job unless its unique key is held."""
        if job.traits.unique in self.holders:
            return False
        if job.traits.unique:
            self.holders[job.traits.unique] = job
        if job.traits.partition and job not in self.partitions[job.traits.partition]:
            self.partitions[job.traits.partition].append(job)
        if job in self.failed:
            self.failed.remove(job)
        job.state, job.outcome, job.due = "queued", None, clock.now() + delay
        return True

    def push_batch(self, batch):
        for job in batch.members:
            if not self.push(job):
                job.state = "removed"
        self._push_callbacks(batch)

    def release_key(self, job):
        if self.holders.get(job.traits.unique) is job:
            del self.holders[job.traits.unique]

    def stops_partition(self, job):
        return job.state == "failed" and job.traits.stops and job.traits.partition is not None

    def end(self, job, state, outcome):
        job.state, job.outcome = state, outcome
        self.release_key(job)
        if job in self.failed:
            self.failed.remove(job)
        if job in self.partitions[job.traits.partition] and not self.stops_partition(job):
            self.partitions[job.traits.partition].remove(job)
        if state == "done":
            self._push_once(job.next_link)
        if state == "failed":
            job.has_failed = True
            self.failed.append(job)
            self._push_once(job.catch)
        if job.batch is not None:
            job.batch.is_cancelled |= state == "failed" and not job.batch.allow_failures
            self._push_callbacks(job.batch)

    def _push_callbacks(self, batch):
        if not batch.is_cancelled and all(job.state in ("done", "removed") for job in batch.members):
            self._push_once(batch.then)
        if batch.is_finished:
            self._push_once(batch.finally_)

    def _push_once(self, job):
        if job is not None and job.state == "planned":
            self.push(job)


@dataclass
class ModelLine:
    """The heads of a line, and for each waiting job its dispatch time and its stored limit."""

    heads: set[str] = field(default_factory=set)
    waiting: dict[str, tuple[float, int]] = field(default_factory=dict)
    is_held_back: bool = False

    def leave(self, job_id):
        self.heads.discard(job_id)
        self.waiting.pop(job_id, None)

    def advance(self, limit, *, still_waiting, may_hold_back):
        """Promote the oldest jobs. Ties may be promoted in any order, so the store's `still_waiting` breaks them.

        With `may_hold_back`, the store may stop before the line is full.
        """
        self.is_held_back = False
        in_order = sorted(self.waiting, key=lambda job_id: (self.waiting[job_id][0], job_id in still_waiting))
        if in_order:
            oldest = min(in_order, key=lambda job_id: (self.waiting[job_id][0], job_id))
            room = (limit or self.waiting[oldest][1]) - len(self.heads)
            for job_id in in_order[: max(room, 0)]:
                if may_hold_back and job_id in still_waiting:
                    self.is_held_back = True
                    break
                del self.waiting[job_id]
                self.heads.add(job_id)
