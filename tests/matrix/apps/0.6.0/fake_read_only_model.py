"""Relies on a read-only model being read from its own database, although the primary has an empty copy of its table."""

import sqlalchemy as sa
from flask import Flask
from sqlalchemy import orm

from flask_jobs import Jobs
from flask_jobs.middleware import WithoutOverlapping


class Base(orm.DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "products"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.String)


class Tenant(Base):
    __tablename__ = "tenants"
    id = sa.Column(sa.Integer, primary_key=True)


primary = sa.create_engine("sqlite:///primary.db")
catalog = sa.create_engine("sqlite:///catalog.db")


class RoutingSession(orm.Session):
    """Looks up the tenant for each statement, and stays on the primary after a write."""

    def get_bind(self, mapper=None, clause=None, **kwargs):
        if mapper is not sa.inspect(Product):
            return primary
        self.get(Tenant, 1)
        if not isinstance(clause, sa.Select):
            self.info["has_written"] = True
        return primary if "has_written" in self.info else catalog


app = Flask("shop")
app.config.update(SECRET_KEY="invented")
app.config.from_prefixed_env()
session = orm.scoped_session(orm.sessionmaker(class_=RoutingSession))
app.teardown_appcontext(lambda error: session.remove())
jobs = Jobs(app, session=session)
jobs.model("product", delete_when_missing=True)(Product)


@jobs.task("show", middleware=[WithoutOverlapping()])
def show(product):
    print(product.name)


Base.metadata.create_all(primary)
Base.metadata.create_all(catalog)
with catalog.begin() as connection:
    connection.execute(sa.insert(Product).values(id=1, name="Kettle"))

with app.app_context():
    jobs.dispatch(show(session.get(Product, 1)))
    print(len(jobs.fake_queue().drain(raise_errors=True)))
