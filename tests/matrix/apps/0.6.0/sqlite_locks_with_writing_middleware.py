"""`locks` changes no row, although the `middleware()` of a job that a circuit delays commits."""

from pathlib import Path

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Job, Jobs, ThrottlesExceptions
from flask_jobs.cli import jobs_cli

app = Flask(__name__, instance_path=str(Path.cwd()))
app.config.update(SECRET_KEY="invented", SQLALCHEMY_DATABASE_URI="sqlite:///shop.db")
app.config.from_prefixed_env()
db = SQLAlchemy(app)
jobs = Jobs(app)


@jobs.model("order")
class Order(db.Model):
    id = sa.Column(sa.Integer, primary_key=True)
    tries = sa.Column(sa.Integer, default=0)


@jobs.register("order.send")
class SendOrder(Job):
    def __init__(self, order):
        self.order = order

    def middleware(self):
        self.order.tries += 1
        db.session.commit()
        return [ThrottlesExceptions("api", max_exceptions=1, decay=3_600)]

    def handle(self):
        raise ConnectionError("refused")


def count_tries():
    with app.app_context():
        return db.session.get(Order, 1).tries


with app.app_context():
    db.create_all()
    order = Order(id=1)
    db.session.add(order)
    db.session.commit()
    for _ in range(2):
        jobs.dispatch(SendOrder(order))
        db.session.commit()
    while jobs.work_one():
        pass

before = count_tries()
result = app.test_cli_runner().invoke(jobs_cli, ["locks"], catch_exceptions=False)
print(result.exit_code, count_tries() - before)
