"""Relies on the state of transaction listeners surviving a router that looks up the tenant through the session."""

import sqlalchemy as sa
from flask import Flask
from sqlalchemy import orm

from flask_jobs import Jobs


class Base(orm.DeclarativeBase):
    pass


class Tenant(Base):
    __tablename__ = "tenants"
    id = sa.Column(sa.Integer, primary_key=True)
    shard = sa.Column(sa.String)


class Order(Base):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)
    state = sa.Column(sa.String)


engines = {name: sa.create_engine(f"sqlite:///{name}.db") for name in ("main", "east")}


class RoutingSession(orm.Session):
    def get_bind(self, mapper=None, clause=None, **kwargs):
        if mapper is not sa.inspect(Order):
            return engines["main"]
        with self.no_autoflush:
            return engines[self.get(Tenant, 1).shard]


@sa.event.listens_for(RoutingSession, "after_transaction_create")
def open_audit(session, transaction):
    if transaction.parent is None:
        session.info["audit"] = []


@sa.event.listens_for(RoutingSession, "after_transaction_end")
def close_audit(session, transaction):
    if transaction.parent is None:
        del session.info["audit"]


app = Flask("shop")
app.config.update(SECRET_KEY="invented")
app.config.from_prefixed_env()
session = orm.scoped_session(orm.sessionmaker(class_=RoutingSession))
app.teardown_appcontext(lambda error: session.remove())
jobs = Jobs(app, session=session)
jobs.model("order")(Order)


@jobs.task("ship")
def ship(order):
    print("autoflush:", session.autoflush)
    order.state = "shipped"
    session.commit()


for engine in engines.values():
    Base.metadata.create_all(engine)

with app.app_context():
    session.add(Tenant(id=1, shard="east"))
    session.commit()
    order = Order(id=1, state="new")
    session.add(order)
    session.commit()
    jobs.dispatch(ship(order))
    session.commit()
    jobs.fake_queue().drain(raise_errors=True)
    print(session.scalar(sa.select(Order.state)))
