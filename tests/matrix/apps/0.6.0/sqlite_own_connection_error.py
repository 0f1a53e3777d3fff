"""Relies on a lock backend's own subclass of `ConnectionLost` counting as an outage."""

from flask import Flask

from flask_jobs import ConnectionLost, Jobs, WithoutOverlapping
from flask_jobs.drivers.memory.driver import MemoryDriver

app = Flask(__name__)
app.config.update(
    SECRET_KEY="a key that is long enough for signing jobs",
    JOBS_CONNECTIONS={"jobs": {"driver": "database", "url": "sqlite:///jobs.sqlite"}, "locks": {"driver": "mine"}},
    JOBS_DEFAULT="jobs",
    JOBS_STORE="locks",
)
jobs = Jobs()


class HostDown(ConnectionLost):
    def __init__(self, host):
        Exception.__init__(self, host)


def fail(*args, **kwargs):
    raise HostDown("locks")


class Factory:
    keys = frozenset()

    def __call__(self, *args, **kwargs):
        driver = MemoryDriver()
        driver.store.acquire_pair = fail
        return driver


@jobs.task("locked", max_attempts=1, middleware=[WithoutOverlapping("key")])
def locked():
    pass


jobs.extend("mine", Factory())
jobs.init_app(app)

with app.app_context():
    jobs.dispatch(locked())
    jobs.work_one().assert_released()
    print("released")
