"""A worker adapts the app's column types only once its engine has connected, and so knows the server."""

import threading
import uuid
from dataclasses import dataclass

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from flask_jobs.sessions.plain_rows import read_plain_rows
from tests.support.databases import MARIADB
from tests.support.prefetching import prefetching_worker

TENANT = uuid.UUID("3f2b8c1e-5d4a-4b6f-9c7d-0a1b2c3d4e5f")


@dataclass(frozen=True)
class Sku:
    number: int


class VersionedSku(sa.TypeDecorator):
    impl = sa.Integer
    cache_ok = True

    def load_dialect_impl(self, dialect):
        assert dialect.server_version_info is not None
        assert dialect.default_isolation_level is not None
        return dialect.type_descriptor(sa.Integer())

    def process_bind_param(self, value, dialect):
        return value.number

    def process_result_value(self, value, dialect):
        return Sku(value)


class LenientUuid(sa.TypeDecorator):
    impl = sa.Uuid
    cache_ok = True


def define_model(key_type, value_type):
    class Item(orm.declarative_base()):
        __tablename__ = "adapted_items"
        id = sa.Column(key_type, primary_key=True, autoincrement=False)
        value = sa.Column(value_type)

    return Item


@pytest.fixture
def read_in_fresh_worker(open_shop, tmp_path):
    """Dispatch a job with a new row, and return its value and a query's value in an app that has not connected yet."""
    seen = []

    def open_app(url, model):
        store = {"driver": "database", "url": f"sqlite:///{tmp_path}/jobs.db"}
        shop = open_shop(url=url, JOBS_DEFAULT="main", JOBS_CONNECTIONS={"main": store}, creates_tables=False)
        shop.jobs.model("item")(model)

        @shop.jobs.task("read", max_attempts=1)
        def read(item):
            seen.extend([item.value, shop.session.scalar(sa.select(model.value))])

        return shop, read

    def dispatch_and_read(url, row):
        model = type(row)
        web, read = open_app(url, model)
        model.metadata.create_all(web.engine)
        try:
            with web.context():
                web.session.add(row)
                web.session.commit()
                web.jobs.dispatch(read(row))
            fresh, _ = open_app(url, model)
            assert fresh.engine.dialect.server_version_info is None
            with fresh.context(), prefetching_worker(fresh.app) as worker:
                worker.work_one().assert_done()
        finally:
            model.metadata.drop_all(web.engine)
        return seen

    return dispatch_and_read


@pytest.mark.parametrize(("key_type", "key"), [(sa.Integer, 1), (VersionedSku, Sku(1))], ids=["column", "key"])
def test_a_type_can_ask_for_the_version_of_the_server(read_in_fresh_worker, tmp_path, key_type, key):
    row = define_model(key_type, VersionedSku)(id=key, value=Sku(7))

    assert read_in_fresh_worker(f"sqlite:///{tmp_path}/items.db", row) == [Sku(7), Sku(7)]


@pytest.mark.ci
def test_a_decorated_uuid_is_a_uuid_on_mariadb(read_in_fresh_worker, databases):
    url = databases.url(MARIADB).set(drivername="mysql+pymysql").render_as_string(hide_password=False)
    row = define_model(sa.Integer, LenientUuid)(id=1, value=TENANT)

    assert read_in_fresh_worker(url, row) == [TENANT, TENANT]


def test_a_thread_waits_while_another_makes_the_first_connection(tmp_path):
    model = define_model(sa.Integer, VersionedSku)
    url = f"sqlite:///{tmp_path}/items.db"
    model.metadata.create_all(sa.create_engine(url, poolclass=sa.NullPool))
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    is_half_initialized = threading.Event()
    may_finish = threading.Event()
    read_level = engine.dialect.get_default_isolation_level

    def read_level_late(connection):  # SQLAlchemy asks for this after the server's version
        is_half_initialized.set()
        may_finish.wait(60)
        return read_level(connection)

    engine.dialect.get_default_isolation_level = read_level_late
    sa.event.listen(engine, "do_connect", lambda *_: may_finish.set() if is_half_initialized.is_set() else None)
    first = threading.Thread(target=lambda: engine.connect().close())
    first.start()
    is_half_initialized.wait(60)
    try:
        with orm.Session(engine) as session:
            assert read_plain_rows(session, orm.class_mapper(model), [1]) == {}
    finally:
        may_finish.set()
        first.join()


def test_the_first_read_keeps_what_a_test_has_flushed_to_an_in_memory_database():
    model = define_model(sa.Integer, sa.Integer)
    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
    model.metadata.create_all(engine)

    with orm.Session(engine) as of_test, orm.Session(engine) as of_job:
        of_test.add(model(id=1))
        of_test.flush()
        assert list(read_plain_rows(of_job, orm.class_mapper(model), [1])) == [1]
    engine.dispose()


def test_a_converted_key_leaves_the_connection_to_the_apps_listener(shop, jobs):
    model = jobs.model("item")(define_model(VersionedSku, sa.Integer))
    model.metadata.create_all(shop.engine)
    shop.session.add(item := model(id=Sku(1)))
    shop.session.commit()
    jobs.dispatch(jobs.task("read", max_attempts=1)(lambda item: None)(item))

    def choose_schema(state):  # SQLAlchemy warns, and ignores the options, if the session has already connected
        state.session.connection(execution_options={"schema_translate_map": {None: "main"}})

    sa.event.listen(shop.session, "do_orm_execute", choose_schema)
    jobs.work_one().assert_done()
