"""The possible outcomes of an attempt. The executor returns one, and `policy.decide` turns it into a settlement."""

from __future__ import annotations

from ..driver.envelope import fast_dataclass
from ..errors import MaxAttemptsExceeded, WorkerDied


@fast_dataclass
class Done:
    """The body returned."""


@fast_dataclass
class Skipped:
    """The job ended without an error and without a full run: a middleware, the job itself or a deleted row ended it."""

    reason: str


@fast_dataclass
class Released:
    """The job is released back to its queue.

    `started`: the body had started, and the worker was not stopping. `spends`: the release costs an attempt even if the
    body had not started.
    """

    delay: float
    reason: str
    started: bool
    spends: bool = False


@fast_dataclass
class Yielded:
    """The job stopped at a checkpoint, and resumes in a new attempt."""


@fast_dataclass
class Raised:
    """The body, a middleware or the rebuilding of the job raised an error."""

    error: BaseException


@fast_dataclass
class TimedOut:
    """The attempt reached its time limit of `limit` seconds. `was_killed`: the worker process was killed for it."""

    limit: float
    error: BaseException
    was_killed: bool = False


@fast_dataclass
class Interrupted:
    """The worker stopped and interrupted the attempt."""

    reason: str


@fast_dataclass
class Died:
    """The worker process died unexpectedly while the body ran."""

    error: WorkerDied


@fast_dataclass
class Unretryable:
    """The job failed and a retry cannot help: it is undecodable, a row was deleted, or it called `fail()`."""

    error: BaseException


@fast_dataclass
class Refused:
    """The body did not start, because the job had used up its attempts or passed its deadline (`policy.refuse`)."""

    error: MaxAttemptsExceeded


@fast_dataclass
class UnknownJobName:
    """This worker's code has no job class of that name. Another worker's code may have one."""

    error: BaseException


@fast_dataclass
class NewerThanWorker:
    """The job was stored by a newer version of its class than this worker has, or signed with a key that it lacks.

    Both share one history event, because earlier releases discard a history that contains an unknown event.
    """

    error: BaseException


Outcome = (
    Done
    | Skipped
    | Released
    | Yielded
    | Raised
    | TimedOut
    | Interrupted
    | Died
    | Unretryable
    | Refused
    | UnknownJobName
    | NewerThanWorker
)
