"""Relies on a property of a `Jobs` subclass running once, even if it raises `AttributeError`."""

from flask import Flask, g

from flask_jobs import Jobs


class TenantJobs(Jobs):
    @property
    def tenant(self):
        print("looking up the tenant")
        return g.tenant


app = Flask("shop")
app.config.from_prefixed_env()
jobs = TenantJobs(app)

with app.app_context():
    print(getattr(jobs, "tenant", None))
