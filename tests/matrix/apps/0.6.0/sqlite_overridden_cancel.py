"""Relies on `jobs.cancel()` calling `cancel` of a driver subclass that also overrides `cancel_many`."""

from flask import Flask

from flask_jobs import Jobs
from flask_jobs.drivers.database import DatabaseDriver, open_engine


class AuditedDriver(DatabaseDriver):
    def cancel(self, job_id):
        print("audit: one job")
        return super().cancel(job_id)

    def cancel_many(self, job_ids):
        raise PermissionError("Bulk cancellations are not allowed.")


def create_driver(*args, **kwargs):
    driver = AuditedDriver(open_engine("sqlite:///jobs.db"), retry_after=60.0)
    driver.prepare()
    return driver


create_driver.keys = frozenset()

app = Flask("shop")
app.config.update(SECRET_KEY="invented", JOBS_DEFAULT="audited", JOBS_CONNECTIONS={"audited": {"driver": "audited"}})
app.config.from_prefixed_env()
jobs = Jobs()
jobs.extend("audited", create_driver)
jobs.init_app(app)


@jobs.task("greet")
def greet():
    pass


with app.app_context():
    print(jobs.cancel(jobs.dispatch(greet()).id).status)
