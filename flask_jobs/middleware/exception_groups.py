"""Looks inside the exception groups that `asyncio.TaskGroup` raises."""

from __future__ import annotations

from ..control import DiscardJob, FailJob, JobInterrupted, JobStopped, JobTimeout, ReleaseJob


def members_of(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group and its nested groups. Any other exception is its own only member."""
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [member for each in error.exceptions for member in members_of(each)]


def resolve_group(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return what the group means for the job. A group without control flow is returned as it is.

    The most severe member decides: a stop or timeout, `fail()`, the errors, the longest release, and last `delete()`.
    """
    members = members_of(group)
    for kind in (JobStopped, JobTimeout, JobInterrupted, FailJob):
        if found := [member for member in members if isinstance(member, kind)]:
            return found[0]
    control_flow, errors = group.split((ReleaseJob, DiscardJob))
    if errors is not None:
        return group if control_flow is None else errors
    releases = [member for member in members if isinstance(member, ReleaseJob)]
    return max(releases, key=lambda release: (release.delay, not release.undoes_start), default=members[0])
