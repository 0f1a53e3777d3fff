"""Relies on `jobs.cancel()` calling `cancel_many` of a subclass of the Redis driver."""

from flask import Flask

from flask_jobs import Jobs
from flask_jobs.drivers.redis.driver import RedisDriver

app = Flask("shop")
app.config.from_prefixed_env()
STORE = app.config["JOBS_CONNECTIONS"]["redis"]
app.config.update(SECRET_KEY="invented", JOBS_DEFAULT="audited", JOBS_CONNECTIONS={"audited": {"driver": "audited"}})


class AuditedDriver(RedisDriver):
    def cancel_many(self, job_ids):
        print(f"audit: {len(job_ids)} cancelled")
        return super().cancel_many(job_ids)


def create_driver(*args, **kwargs):
    return AuditedDriver(STORE["url"], prefix=STORE["prefix"], connection="audited")


create_driver.keys = frozenset()

jobs = Jobs()
jobs.extend("audited", create_driver)
jobs.init_app(app)


@jobs.task("greet")
def greet():
    pass


with app.app_context():
    print(jobs.cancel(jobs.dispatch(greet()).id).status)
