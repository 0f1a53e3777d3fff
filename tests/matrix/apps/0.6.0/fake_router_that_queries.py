"""Relies on `get_bind()` being able to query the session, here for the database of the tenant."""

import sqlalchemy as sa
from flask import Flask
from sqlalchemy import orm

from flask_jobs import Jobs
from flask_jobs.middleware import WithoutOverlapping


class Base(orm.DeclarativeBase):
    pass


class Tenant(Base):
    __tablename__ = "tenants"
    id = sa.Column(sa.Integer, primary_key=True)
    database = sa.Column(sa.String)


class Order(Base):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)


engines = {name: sa.create_engine(f"sqlite:///{name}.db") for name in ("directory", "acme")}


class RoutingSession(orm.Session):
    def get_bind(self, mapper=None, clause=None, **kwargs):
        if mapper is sa.inspect(Order):
            return engines[self.get(Tenant, 1).database]
        return engines["directory"]


app = Flask("shop")
app.config.update(SECRET_KEY="invented")
app.config.from_prefixed_env()
session = orm.scoped_session(orm.sessionmaker(class_=RoutingSession))
app.teardown_appcontext(lambda error: session.remove())
jobs = Jobs(app, session=session)
jobs.model("order")(Order)


@jobs.task("show", middleware=[WithoutOverlapping()])
def show(order):
    print(order.id, engines["directory"].pool.checkedout())


for engine in engines.values():
    Base.metadata.create_all(engine)

with app.app_context():
    session.add(Tenant(id=1, database="acme"))
    session.commit()
    session.add(Order(id=7))
    session.commit()
    jobs.dispatch(show(session.get(Order, 7)))
    session.close()
    print(len(jobs.fake_queue().drain(raise_errors=True)))
print(engines["directory"].pool.checkedout())
