"""What each middleware promises, judged only by when jobs ran.

`has_room` says whether a job may start now without breaking the rule. `may_block` says whether the middleware may
turn it away. `label` occurs in the reason that the middleware gives for that.
"""

from dataclasses import dataclass

from flask_jobs import ConcurrencyLimit, Limit, RateLimited, ThrottlesExceptions, WithoutOverlapping


@dataclass(frozen=True)
class Rate:
    name: str
    amount: int
    seconds: float
    is_rolling: bool = False

    @property
    def label(self):
        return f"the limit '{self.name}'"

    def build(self, jobs):
        limit = Limit.every(self.seconds, self.amount)
        jobs.limiter(self.name, lambda job: limit.rolling() if self.is_rolling else limit)
        return RateLimited(self.name)

    def has_room(self, campaign):
        return self._count_starts(campaign, self.seconds) < self.amount

    def may_block(self, campaign, *, has_waited):
        # The manual allows a rolling window to be a tenth longer.
        return not has_waited or self._count_starts(campaign, self.seconds * 1.1) >= self.amount

    def _count_starts(self, campaign, rolling_seconds):
        now = campaign.timeline.now
        since = now - rolling_seconds if self.is_rolling else now - now % self.seconds
        return sum(start >= since for start in campaign.starts[-self.amount :])


@dataclass(frozen=True)
class Lock:
    limit: int

    @property
    def label(self):
        return f"the key 'lock-{self.limit}'"

    def build(self, jobs):
        key = f"lock-{self.limit}"
        return WithoutOverlapping(key) if self.limit == 1 else ConcurrencyLimit(key, self.limit)

    def has_room(self, campaign):
        return len(campaign.running) < self.limit

    def may_block(self, campaign, *, has_waited):
        return not self.has_room(campaign)


@dataclass(frozen=True)
class Circuit:
    errors: int = 3
    seconds: float = 20
    label = "the circuit 'provider'"

    def build(self, jobs):
        return ThrottlesExceptions("provider", max_exceptions=self.errors, decay=self.seconds)

    def has_room(self, campaign):
        return True

    def may_block(self, campaign, *, has_waited):
        return sum(at >= campaign.timeline.now - self.seconds for at in campaign.errors) >= self.errors
