"""A job gets the row that it was given, and the app is told when a deletion or a teardown loses a job."""

import logging

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.declarative import AbstractConcreteBase, ConcreteBase
from sqlalchemy.orm import relationship

from flask_jobs import Jobs, ModelNotFound


class Site:
    def __init__(self, folder):
        self.app = Flask("site", instance_path=str(folder))
        self.app.config.update(
            SECRET_KEY="invented", SQLALCHEMY_DATABASE_URI="sqlite:///site.db", JOBS_ON_MISSING_COMMIT="store"
        )
        self.db = SQLAlchemy(self.app)
        self.session, self.jobs, self.seen = self.db.session, Jobs(self.app), []

        @self.jobs.task("look")
        def look(rows):
            self.seen += [(type(row), row.id) for row in rows]

        self.look = look

    def save(self, *rows):
        self.db.create_all()
        self.session.add_all(rows)
        self.session.commit()
        return rows

    def dispatch(self, *rows):
        return self.jobs.dispatch(self.look(list(rows)))


@pytest.fixture
def site(tmp_path, caplog):
    caplog.set_level(logging.WARNING)
    site = Site(tmp_path)
    with site.app.app_context():
        yield site
        site.session.close()
        site.db.engine.dispose()


def define(name, *bases, columns=None, **options):
    columns = {"id": sa.Column(sa.Integer, primary_key=True)} if columns is None else columns
    table = name.lower() if columns else None
    return type(name, bases, {"__tablename__": table, "__mapper_args__": options, **columns})


@pytest.mark.parametrize(
    ("kind", "has_own_name"), [("plain", False), ("plain", True), ("union", True), ("abstract", True)]
)
def test_concrete_tables_with_the_same_ids_are_not_confused(site, kind, has_own_name):
    if kind == "abstract":
        base = type("Document", (AbstractConcreteBase, site.db.Model), {"__tablename__": None})
        live = define("Live", base, concrete=True, polymorphic_identity="live")
    else:
        mixins = [ConcreteBase] if kind == "union" else []
        base = live = define("Live", *mixins, site.db.Model, concrete=True, polymorphic_identity="live")
    archived = define("Archived", base, concrete=True, polymorphic_identity="archived")
    site.db.Model.registry.configure()
    site.jobs.model("document")(base)
    if has_own_name:
        site.jobs.model("archived")(archived)
    expected = [(cls, id_) for cls in (live, archived) for id_ in (1, 2)]
    rows = site.save(*(cls(id=id_) for cls, id_ in expected))

    for arguments in [rows, *([row] for row in rows)]:
        site.dispatch(*arguments)
        site.jobs.work_one().assert_done()
    site.dispatch(rows[0])
    site.session.execute(sa.text("DELETE FROM live"))
    site.session.commit()

    assert site.seen == expected * 2
    assert isinstance(site.jobs.work_one().error, ModelNotFound)


def test_a_union_keeps_the_plain_name_and_refuses_an_ambiguous_key(site):
    live = define("Live", ConcreteBase, site.db.Model, concrete=True, polymorphic_identity="live")
    archived = define("Archived", live, concrete=True, polymorphic_identity="archived")
    site.jobs.model("document")(live)
    unique, shared, _ = site.save(archived(id=1), archived(id=2), live(id=2))
    site.dispatch(unique)
    site.dispatch(shared)

    assert '{"$model":["document",[1]]}' in str(site.session.execute(sa.text("SELECT * FROM flask_jobs")).all())
    site.jobs.work_one().assert_done()
    assert "several tables" in str(site.jobs.work_one().error)
    assert site.seen == [(archived, 1)]


def test_a_job_that_was_queued_before_its_subclass_had_a_name_is_reported(site, caplog):
    live = define("Live", ConcreteBase, site.db.Model, concrete=True, polymorphic_identity="live")
    archived = define("Archived", live, concrete=True, polymorphic_identity="archived")
    site.jobs.model("document")(live)
    site.dispatch(*site.save(archived(id=1)))
    site.jobs.model("archived")(archived)

    site.jobs.work_one()

    assert "a row of the subclass Archived has the same key" in caplog.text


@pytest.mark.parametrize("kind", ["single", "joined", "joined with leftover"])
def test_a_row_that_changed_its_subclass_is_loaded(site, kind):
    columns = {"id": sa.Column(sa.Integer, primary_key=True), "kind": sa.Column(sa.String(9))}
    account = define("Account", site.db.Model, columns=columns, polymorphic_on="kind")
    own = {} if kind == "single" else {"id": sa.Column(sa.ForeignKey("account.id"), primary_key=True)}
    trial = site.jobs.model("trial")(define("Trial", account, columns=own, polymorphic_identity="trial"))
    paid = define("Paid", account, columns={}, polymorphic_identity="paid")
    site.dispatch(*site.save(trial(id=1), trial(id=2)))
    site.session.execute(sa.text("UPDATE account SET kind = 'paid' WHERE id = 1"))
    if kind == "joined":
        site.session.execute(sa.text("DELETE FROM trial WHERE id = 1"))
    site.session.commit()

    site.jobs.work_one().assert_done()

    assert site.seen == [(paid, 1), (trial, 2)]


@pytest.fixture
def cart(site):
    @site.jobs.model("item", delete_when_missing=True)
    class Item(site.db.Model):
        id = sa.Column(sa.Integer, primary_key=True)
        cart_id = sa.Column(sa.ForeignKey("cart.id"))

    class Cart(site.db.Model):
        id = sa.Column(sa.Integer, primary_key=True)
        items = relationship(Item, cascade="all, delete-orphan")

    return site.save(Cart(items=[Item(), Item()]))[0]


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize("how", ["directly", "cascade", "orphan"])
def test_deleting_the_row_of_a_job_warns(site, cart, caplog, order, how):
    item = cart.items[0]
    deletions = {
        "directly": lambda: site.session.delete(item),
        "cascade": lambda: site.session.delete(cart),
        "orphan": cart.items.clear,
    }

    for action in order([deletions[how], lambda: site.dispatch(item)]):
        action()
    site.session.commit()

    assert caplog.text.count("its own transaction deleted") == 1


@pytest.mark.parametrize("how", ["savepoint", "cancelled", "another row", "inserted again"])
def test_a_harmless_deletion_does_not_warn(site, cart, caplog, how):
    item, other = cart.items
    job = site.jobs.dispatch(site.look([item]), after_commit=True)
    if how == "cancelled":
        site.jobs.cancel(job)
    with site.session.begin_nested() as savepoint:
        site.session.delete(other if how == "another row" else item)
        site.session.flush()
        if how == "savepoint":
            savepoint.rollback()
    if how == "inserted again":
        site.session.add(type(item)(id=item.id))
    site.session.commit()

    assert "its own transaction deleted" not in caplog.text


@pytest.mark.parametrize("deleted", [1, 2])
def test_a_skip_warns_if_other_rows_of_the_list_remain(site, cart, caplog, deleted):
    site.dispatch(*cart.items)
    site.session.execute(sa.text("DELETE FROM item WHERE id <= :id"), {"id": deleted})
    site.session.commit()

    site.jobs.work_one().assert_done()

    assert (site.seen, "other rows" in caplog.text) == ([], deleted == 1)


@pytest.mark.parametrize("hook", ["teardown_request", "teardown_appcontext"])
@pytest.mark.parametrize("ending", ["nothing", "commit", "rollback", "cancel", "failure"])
def test_only_a_job_that_a_teardown_loses_is_reported(site, cart, caplog, hook, ending):
    getattr(site.app, hook)(lambda error: site.session.rollback())

    @site.app.post("/")
    def view():
        site.session.add(type(cart)())
        job = site.dispatch()
        if ending == "cancel":
            site.jobs.cancel(job)
        elif ending in ("commit", "rollback"):
            getattr(site.session, ending)()
        return "", 409 if ending == "failure" else 200

    with site.app.app_context():
        site.app.test_client().post("/")

    assert ("JOBS_ON_MISSING_COMMIT" in caplog.text) == (ending == "nothing")
    assert (site.jobs.work_one() is not None) == (ending == "commit")


@pytest.mark.parametrize("closes", [False, True])
def test_a_stored_job_is_not_reported_as_lost(site, cart, caplog, closes):
    @site.jobs.task("forget")
    def forget():
        site.session.execute(sa.text("DELETE FROM item"))
        site.dispatch()
        if closes:
            site.session.close()

    site.jobs.dispatch(forget())
    site.jobs.work_one().assert_done()
    site.jobs.work_one().assert_done()

    assert "but changes may have been lost" in caplog.text
