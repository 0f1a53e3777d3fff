"""Relies on `flask jobs locks` leaving the app's rows alone, although a job's `middleware()` changes one."""

from pathlib import Path

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs, ThrottlesExceptions
from flask_jobs.cli import jobs_cli

app = Flask("shop", instance_path=str(Path.cwd()))
app.config.update(SECRET_KEY="invented", SQLALCHEMY_DATABASE_URI="sqlite:///shop.db")
db = SQLAlchemy(app)
jobs = Jobs(app)


class Customer(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    calls = db.Column(db.Integer, default=0)


@jobs.model("order")
class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    customer_id = db.Column(db.ForeignKey("customer.id"))
    customer = db.relationship(Customer)


def count_and_throttle(order):
    order.customer.calls += 1
    db.session.commit()
    return [ThrottlesExceptions("api", max_exceptions=1, decay=3600)]


@jobs.task("call", middleware=count_and_throttle, backoff=9000, max_attempts=5)
def call(order):
    raise ConnectionError("refused")


def count_calls():
    with app.app_context():
        return db.session.get(Customer, 1).calls


with app.app_context():
    db.create_all()
    order = Order(id=1, customer=Customer(id=1))
    db.session.add(order)
    db.session.commit()
    jobs.dispatch_many([call(order), call(order)])
    db.session.commit()
    while jobs.work_one():
        pass

before = count_calls()
result = app.test_cli_runner().invoke(jobs_cli, ["locks"])
print(result.exit_code, count_calls() - before)
