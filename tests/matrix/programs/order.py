"""Programs that show the order in which one worker starts jobs: each workload under each middleware.

Jobs with a number run under the middleware, and jobs with a letter have none.
"""

from itertools import count, product

from application import Item, app, db, jobs

from flask_jobs import (
    ConcurrencyLimit,
    FailOnException,
    Limit,
    RateLimited,
    Skip,
    ThrottlesExceptions,
    WithoutOverlapping,
)

# A blocked job may be released for five seconds.
RELEASE_SECONDS = 6

HOUR = 3_600

jobs.limiter("generous", lambda job: Limit.per_day(1_000).by(job.arguments["key"]))
jobs.limiter("two-a-day", lambda job: Limit.per_day(2).rolling().by(job.arguments["key"]))

MIDDLEWARE = {
    "none": lambda key: [],
    "WithoutOverlapping": lambda key: [WithoutOverlapping(key)],
    "WithoutOverlapping, shared": lambda key: [WithoutOverlapping(key, shared=True)],
    "WithoutOverlapping, polling": lambda key: [WithoutOverlapping(key, release_after=HOUR)],
    "WithoutOverlapping, dropping": lambda key: [WithoutOverlapping(key, drop=True)],
    "ConcurrencyLimit of 1": lambda key: [ConcurrencyLimit(key, 1)],
    "ConcurrencyLimit of 2": lambda key: [ConcurrencyLimit(key, 2)],
    "ConcurrencyLimit of 10": lambda key: [ConcurrencyLimit(key, 10)],
    "ConcurrencyLimit, polling": lambda key: [ConcurrencyLimit(key, 1, release_after=HOUR)],
    "ConcurrencyLimit, dropping": lambda key: [ConcurrencyLimit(key, 1, drop=True)],
    "RateLimited, not reached": lambda key: [RateLimited("generous")],
    "RateLimited, reached": lambda key: [RateLimited("two-a-day")],
    "RateLimited, dropping": lambda key: [RateLimited("two-a-day", drop=True)],
    "ThrottlesExceptions": lambda key: [ThrottlesExceptions(key, max_exceptions=1, decay=HOUR)],
    "Skip": lambda key: [Skip.when(lambda job: job.arguments["label"] == 2)],
    "FailOnException": lambda key: [FailOnException(ValueError)],
    "several": lambda key: [RateLimited("generous"), ConcurrencyLimit(key, 10), WithoutOverlapping(key)],
}

_started = {}


def middleware_for(queue, label, middleware, key, action):
    return MIDDLEWARE[middleware](key)


@jobs.task("guarded", middleware=middleware_for, backoff=HOUR)
def guarded(queue, label, middleware, key, action):
    _started[queue].append(label)
    if action == "fail":
        raise ValueError("failing on purpose")
    if action == "hold":
        work(queue)  # stands in for a second worker, which finds this job's lock taken


@jobs.task("plain")
def plain(queue, label):
    _started[queue].append(label)


class Workload:
    """Creates the jobs of one program, which has its own queue and keys."""

    def __init__(self, queue, middleware):
        self.queue, self.middleware = queue, middleware

    def job(self, label, *, key="", action=None):
        if isinstance(label, str):
            return plain(self.queue, label)
        return guarded(self.queue, label, self.middleware, self.queue + key, action)

    def dispatch(self, *labels, key="", action=None, **options):
        for label in labels:
            jobs.dispatch(self.job(label, key=key, action=action), queue=self.queue, **options)


def before_a_plain_job(workload):
    workload.dispatch(1, 2, 3, "a")


def between_plain_jobs(workload):
    workload.dispatch("a", 1, "b", 2, "c", 3, "d")


def with_a_key_each(workload):
    for number, letter in enumerate("abc", 1):
        workload.dispatch(number, letter, key=letter)


def one_after_the_other(workload):
    for number, letter in enumerate("abc", 1):
        workload.dispatch(number, letter)
        work(workload.queue)


def in_bulk(workload):
    jobs.dispatch_many(map(workload.job, [1, "a", 2, 3, "b"]), queue=workload.queue)


def in_a_transaction(workload):
    db.session.execute(db.update(Item).values(stock=Item.stock))
    workload.dispatch(1, "a", 2, 3, "b")
    db.session.commit()


def at_the_front(workload):
    workload.dispatch("a", 1, "b")
    workload.dispatch(2, "c", front=True)


def after_a_delayed_job(workload):
    workload.dispatch(1, delay=HOUR)
    workload.dispatch(2, "a")


def after_a_cancelled_job(workload):
    cancelled = jobs.dispatch(workload.job(1), queue=workload.queue)
    workload.dispatch(2, "a")
    jobs.cancel(cancelled.id)


def after_a_failure(workload):
    workload.dispatch(1, action="fail")
    workload.dispatch("a", 2, "b")


def while_the_first_is_running(workload):
    workload.dispatch(1, action="hold")
    workload.dispatch(2, "a")


def in_a_chain(workload):
    jobs.chain([workload.job(label) for label in (1, 2, "a")], queue=workload.queue)
    workload.dispatch("b", "c")


def in_a_batch(workload):
    jobs.batch([workload.job(label) for label in (1, "a", 2)], then=workload.job("b"), queue=workload.queue)
    workload.dispatch("c")


WORKLOADS = [
    before_a_plain_job,
    between_plain_jobs,
    with_a_key_each,
    one_after_the_other,
    in_bulk,
    in_a_transaction,
    at_the_front,
    after_a_delayed_job,
    after_a_cancelled_job,
    after_a_failure,
    while_the_first_is_running,
    in_a_chain,
    in_a_batch,
]


def work(queue):
    while jobs.work_one(queue) is not None:
        pass


def start_programs():
    """Dispatch each program's jobs and run those that are due. Yields the program and its queue."""
    queues = (f"order-{number}" for number in count())
    for middleware, workload in product(MIDDLEWARE, WORKLOADS):
        queue = next(queues)
        _started[queue] = []
        with app.app_context():
            workload(Workload(queue, middleware))
            work(queue)
        yield {"middleware": middleware, "workload": workload.__name__}, queue


def finish_programs(programs):
    """Run the jobs that were released. Yields each program and its result."""
    for program, queue in programs:
        with app.app_context():
            work(queue)
        yield program, {"order": " ".join(map(str, _started[queue]))}
