"""The values that a dispatch stores: jobs, chains and batches."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field
from enum import Enum

from .envelope import NOW, Envelope, When, fast_dataclass


@fast_dataclass
class Push:
    """A request to store one envelope.

    `front` puts the job at the head of its queue. `retry_until` is the job's deadline. `deferred` means that the job
    waited for a commit. `has_new_id` means that the id was generated for this push, so the store can skip the duplicate
    check. `is_named` means that the caller chose the id, so the result must report duplicates accurately.
    """

    envelope: Envelope
    due: When = NOW
    front: bool = False
    retry_until: When | None = None
    deferred: bool = False
    has_new_id: bool = field(default=False, compare=False)
    is_named: bool = field(default=False, compare=False)


class Role(Enum):
    """The role of a job in a chain or batch."""

    LINK = "link"
    CATCH = "catch"
    THEN = "then"
    FINALLY = "finally"


BATCH_PARTS = {Role.THEN: 1, Role.CATCH: 2, Role.FINALLY: 3}
"""The numbers from which the ids of a batch's callbacks are derived."""

FIRST_MEMBER_PART = 4
"""The number of a batch's first member if the batch has metadata. Callbacks that are not queued yet show its meta."""


@fast_dataclass
class ChainPush:
    """A chain of sequential jobs. The first is pushed immediately, and each later job when its predecessor succeeds.

    `catch` runs once if a job of the chain fails. Each job's `ties` hold the chain's id and the job's position.
    """

    id: str
    links: tuple[Push, ...]
    catch: Push | None = None


@fast_dataclass
class BatchPush:
    """A batch: jobs that run in any order and are tracked as a group. Each member's `ties` hold the batch's id.

    Each of the `callbacks` runs once: `then` when all members are done, `catch` at the first failure, `finally` when no
    member is left. Without `allow_failures` the first failure cancels the batch.
    """

    id: str
    members: tuple[Push, ...]
    name: str = ""
    callbacks: Mapping[Role, Push] = field(default_factory=dict)
    allow_failures: bool = False


Package = Push | ChainPush | BatchPush
"""The unit that one dispatch pushes: a single job, a chain or a batch."""


@fast_dataclass
class Pushed:
    """The result of one push.

    `stored` is false if the id was already stored, or if another job holds the unique key. In the latter case, `holder`
    is that job's id.
    """

    id: str
    stored: bool = True
    holder: str | None = None


def pushes_in(package: Package) -> Sequence[Push]:
    """Return all jobs of a package, whether they are pushed immediately or later."""
    match package:
        case Push():
            return [package]
        case ChainPush(links=links, catch=catch):
            return links if catch is None else [*links, catch]
        case BatchPush(members=members, callbacks=callbacks):
            return [*members, *callbacks.values()]
