"""Sends a campaign through the real library and store, with several workers, and records every broken rule."""

import random
from collections import Counter, defaultdict

from flask_jobs import current_job

WORKERS = 4
FETCH_SECONDS = 0.005
POLL_SECONDS = 0.5
GIVE_UP_AFTER = 3_600


class Campaign:
    """Mails behind the middleware of `rules`, outermost first. With `partitions`, they are spread over that many."""

    def __init__(self, shop, timeline, rules, *, seed, partitions=0, **options):
        self.timeline = timeline
        self.jobs = shop.jobs
        self.size = 0
        self.is_provider_down = False
        self.starts, self.errors, self.violations, self.failures = [], [], [], []
        self.running = set()
        self.fetched = []
        self.sent = Counter()
        self._shop = shop
        self._rules = rules
        self._partitions = partitions
        self._random = random.Random(seed)
        self._blocked_by = defaultdict(set)
        if partitions:
            options["partition_key"] = lambda number: number % partitions
        middleware = [rule.build(self.jobs) for rule in rules]
        self.mail = self.jobs.task("mail", middleware=middleware, **options)(lambda number: self._send(number))
        self.neighbour = self.jobs.task("neighbour")(lambda seconds: timeline.sleep(seconds))

    @property
    def has_ended(self):
        return len(self.sent) + len(self.failures) == self.size or self.timeline.now > GIVE_UP_AFTER

    @property
    def fetches_per_job(self):
        return self.fetched.count("mail") / self.size

    def run(self, size, trouble):
        """Dispatch the mails, and work until all have ended. `trouble(campaign)` runs beside the workers."""
        self.size = size
        self.jobs.dispatch_many(map(self.mail, range(size)))
        in_context = self._shop.context()
        self.timeline.run([in_context(lambda: trouble(self)), *[in_context(self._work)] * WORKERS])
        return self

    def _work(self):
        while not self.has_ended:
            if (result := self.jobs.work_one()) is None:
                self.timeline.sleep(self._random.uniform(POLL_SECONDS / 2, POLL_SECONDS))
                continue
            self.fetched.append(result.name)
            if result.name == "mail":
                self._judge(result)
            self.timeline.sleep(FETCH_SECONDS)

    def _send(self, number):
        for rule in self._rules:
            if not rule.has_room(self):
                self._report(f"{rule} was exceeded")
        if self._partitions and number >= self._partitions and number - self._partitions not in self.sent:
            self._report(f"mail {number} overtook another in its partition")
        self._blocked_by.pop(current_job.id, None)
        self.starts.append(self.timeline.now)
        self.running.add(number)
        self.timeline.sleep(self._random.uniform(0.03, 0.1))
        self.running.remove(number)
        if self.is_provider_down:
            self.errors.append(self.timeline.now)
            raise OSError("The provider is down.")
        self.sent[number] += 1

    def _judge(self, result):
        if result.delay is None:
            if self.jobs.find_job(result.id).state == "failed":
                self.failures.append(str(result))
        elif result.error is None:
            (rule,) = [rule for rule in self._rules if rule.label in result.outcome.reason]
            if not rule.may_block(self, has_waited=rule in self._blocked_by[result.id]):
                self._report(f"{rule} blocked a job for which it had room")
            self._blocked_by[result.id].add(rule)

    def _report(self, violation):
        self.violations.append(f"at {self.timeline.now} s, {violation}")
