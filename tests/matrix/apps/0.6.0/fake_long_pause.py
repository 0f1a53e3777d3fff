"""Relies on a pause of any finite length opening the circuit for a day, without using an attempt."""

from flask import Flask

from flask_jobs import Jobs, ThrottlesExceptions

app = Flask(__name__)
app.config["SECRET_KEY"] = "a key that is long enough for signing jobs"
app.config.from_prefixed_env()
jobs = Jobs(app)


@jobs.task("call", backoff=7, middleware=[ThrottlesExceptions(retry_after=lambda error: int(error.args[0]))])
def call():
    raise ConnectionError("9" * 400)


with app.app_context():
    print(round(jobs.run(call()).delay))
