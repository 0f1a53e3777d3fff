"""The base class for jobs that send mail, and the mail provider's rate limit."""

from __future__ import annotations

from collections.abc import Sequence

from flask_jobs import Job, Limit, Middleware, RateLimited

from ..extensions import jobs


class MailingJob(Job):
    """A job that sends one mail. If the rate limit is reached, the job waits without losing an attempt."""

    can_wait = False  # true for mails that are not urgent

    def middleware(self) -> Sequence[Middleware]:
        """Check the rate limit before each attempt."""
        return [RateLimited("mail", count_checks=False)]


@jobs.limiter("mail")
def mail_limits(job: MailingJob) -> list[Limit]:
    """The provider accepts 30 mails a minute. Mails that can wait use at most 20 of them."""
    everything = Limit.per_minute(30)
    return [everything, Limit.per_minute(20).by("can wait")] if job.can_wait else [everything]
