"""Relies on the job of a deleted row being skipped, although another shard is down."""

import sqlalchemy as sa
from flask import Flask
from sqlalchemy import orm

from flask_jobs import Jobs


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)


own_shard = sa.create_engine("sqlite:///own.db")
other_shard = sa.create_engine("sqlite:///missing/other.db")


class RoutingSession(orm.Session):
    def get_bind(self, mapper=None, clause=None, **kwargs):
        return other_shard if clause is not None and clause.whereclause is None else own_shard


app = Flask("shop")
app.config.update(SECRET_KEY="invented")
app.config.from_prefixed_env()
session = orm.scoped_session(orm.sessionmaker(class_=RoutingSession))
app.teardown_appcontext(lambda error: session.remove())
jobs = Jobs(app, session=session)
jobs.model("order", delete_when_missing=True)(Order)


@jobs.task("ship")
def ship(order):
    pass


Base.metadata.create_all(own_shard)

with app.app_context():
    order = Order(id=1)
    session.add(order)
    session.commit()
    jobs.dispatch(ship(order))
    session.delete(order)
    session.commit()
    print([str(result).split()[0] for result in jobs.fake_queue().drain(raise_errors=True)])
