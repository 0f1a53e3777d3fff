"""A worker reads plain rows without its session, but only where the app cannot tell the difference."""

import datetime as dt
import enum
import importlib
import re
import uuid
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import Session, mapped_column, sessionmaker

from flask_jobs import ModelNotFound
from flask_jobs.sessions.internals import attach
from flask_jobs.sessions.plain_rows import read_plain_rows
from tests.support.apps import KINDS, Order, note
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.prefetching import is_read_directly, prefetching_worker


@pytest.fixture
def engine():
    engine = sa.create_engine("sqlite://")
    yield engine
    engine.dispose()


def define_model(**attributes):
    columns = {
        "id": mapped_column(sa.Integer, primary_key=True),
        "parent_id": mapped_column(sa.ForeignKey("things.id")),
        "kind": mapped_column(sa.String(20)),
    }
    return type("Thing", (orm.declarative_base(),), {"__tablename__": "things", **columns, **attributes})


def store_row(model, engine):
    model.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(model.__table__).values(id=1, kind="thing"))
    return model


def is_plain(model, session):
    with session:
        return bool(read_plain_rows(session, orm.class_mapper(model), [1]))


def ignore(*args, **kwargs):
    pass


@dataclass
class Point:
    x: int


class Upper(sa.TypeDecorator):
    impl = sa.String
    cache_ok = True
    python_type = str

    def process_result_value(self, value, dialect):
        return (value or "none").upper()


class UpperInSql(Upper):
    cache_ok = True

    def column_expression(self, column):
        return sa.func.upper(column)


class OwnProcessor(Upper):
    cache_ok = True

    def result_processor(self, dialect, coltype):
        return str


def decorate(impl, python_type, **methods):
    return type("Custom", (sa.TypeDecorator,), {"impl": impl, "cache_ok": True, "python_type": python_type, **methods})


def describe_value(self, value, dialect):
    return f"{value!r} on {dialect.name}"


def native_uuid_or_text(self, dialect):
    return dialect.type_descriptor(sa.Uuid(native_uuid=dialect.name == "postgresql"))


def with_subclass():
    parent = define_model()
    parent.child_class = type("Child", (parent,), {})
    return parent


def with_load_listener():
    sa.event.listen(model := define_model(), "load", lambda *_: None)
    return model


OTHER_MODELS = {
    "parent": with_subclass,
    "child": lambda: with_subclass().child_class,
    "discriminator": lambda: define_model(__mapper_args__={"polymorphic_on": "kind", "polymorphic_identity": "thing"}),
    "composite key": lambda: define_model(kind=mapped_column(sa.String, primary_key=True)),
    "deferred": lambda: define_model(text=mapped_column(sa.Text, deferred=True)),
    "computed": lambda: define_model(one=orm.column_property(sa.literal(1))),
    "query expression": lambda: define_model(extra=orm.query_expression()),
    "composite": lambda: define_model(point=orm.composite(Point, mapped_column("x", sa.Integer, default=1))),
    "mutable": lambda: define_model(flags=mapped_column(MutableDict.as_mutable(sa.JSON()))),
    "custom key": lambda: define_model(id=mapped_column(Upper, primary_key=True)),
    "custom SQL": lambda: define_model(code=mapped_column(UpperInSql)),
    "custom processor": lambda: define_model(code=mapped_column(OwnProcessor)),
    "type without cache_ok": lambda: define_model(code=mapped_column(type("Code", (Upper,), {}))),
    "nested custom types": lambda: define_model(code=mapped_column(decorate(Upper, str))),
    "subclass of a type": lambda: define_model(code=mapped_column(type("Code", (sa.String,), {}))),
    "reconstructor": lambda: define_model(prepare=orm.reconstructor(lambda self: None)),
    "load listener": with_load_listener,
}


@pytest.mark.parametrize("name", OTHER_MODELS)
def test_a_model_that_is_more_than_its_columns_is_left_to_the_session(engine, name):
    assert not is_plain(store_row(OTHER_MODELS[name](), engine), Session(engine))


@pytest.mark.parametrize("lazy", ["joined", "selectin", "subquery", "immediate"])
def test_a_model_stops_being_plain_when_it_gains_an_eager_relationship(engine, lazy):
    model = store_row(define_model(), engine)
    assert is_plain(model, Session(engine))

    model.children = orm.relationship(model, lazy=lazy)

    assert not is_plain(model, Session(engine))


@pytest.mark.parametrize("target", ["factory", "session"])
def test_a_listener_of_the_session_selects_the_session_unless_it_is_about_writes(engine, target):
    model = store_row(define_model(), engine)
    for event in Session.dispatch._event_names:
        factory = sessionmaker(engine)
        session = factory()
        listener = factory if target == "factory" else session, event, lambda *args, **kwargs: None
        assert is_plain(model, session)

        sa.event.listen(*listener)

        is_about_writes = bool(re.search("flush|bulk|commit|rollback|to_pending|pending_to_p|to_deleted", event))
        assert is_plain(model, session) is is_about_writes, event
        assert is_plain(model, factory()) is (target == "session" or is_about_writes), event
        sa.event.remove(*listener)


@pytest.mark.parametrize("event", ["begin", "commit", "engine_connect", "before_execute", "after_execute", "rollback"])
def test_a_listener_of_the_engine_selects_the_session(engine, event):
    model = store_row(define_model(), engine)

    sa.event.listen(engine, event, ignore)

    assert not is_plain(model, Session(engine))


@pytest.mark.parametrize("method", ["get_bind", "execute", "scalars", "connection", "commit"])
@pytest.mark.parametrize("where", ["subclass", "class", "instance"])
def test_a_replaced_method_selects_the_session(engine, method, where):
    model = store_row(define_model(), engine)
    session = sessionmaker(
        engine, class_=type("Own", (Session,), {method: ignore}) if where == "subclass" else Session
    )()
    if where != "subclass":
        setattr(session if where == "instance" else type(session), method, ignore)

    assert not is_plain(model, session)


@pytest.mark.parametrize(
    ("name", "value"), [("twophase", True), ("autobegin", False), ("execution_options", {"tenant": 1})]
)
def test_an_option_of_the_session_selects_the_session(engine, name, value):
    setattr(session := Session(engine), name, value)

    assert not is_plain(store_row(define_model(), engine), session)


def test_a_session_that_is_bound_to_a_connection_loads_its_own_rows(engine):
    model = store_row(define_model(), engine)

    with engine.connect() as connection:
        assert not is_plain(model, Session(connection))


@pytest.mark.parametrize("statement", ["SELECT 1", "SELECT missing"])
def test_a_type_that_queries_the_session_needs_no_second_connection_and_selects_the_session(tmp_path, statement):
    def query(self, value, dialect):
        checked_out.append(engine.pool.checkedout())
        return session.scalar(sa.text(statement))

    engine, checked_out = sa.create_engine(f"sqlite:///{tmp_path}/things.db"), []
    model = store_row(define_model(code=mapped_column(decorate(sa.Text, str, process_result_value=query))), engine)

    with Session(engine) as session:
        assert read_plain_rows(session, orm.class_mapper(model), [1]) == {}
        assert not session.in_transaction()
    assert checked_out == [0]
    engine.dispose()


def test_the_first_row_is_read_if_a_key_is_not_unique(engine):
    model = store_row(define_model(__mapper_args__={"primary_key": ["kind"]}), engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(model.__table__).values(id=2, kind="thing"))

    assert read_plain_rows(Session(engine), orm.class_mapper(model), ["thing"])["thing"].id == 1


@pytest.fixture
def open_worker(open_shop):
    def open_(kind="flask_sqlalchemy"):
        shop = open_shop(kind)
        stack.enter_context(shop.context())
        return shop, stack.enter_context(prefetching_worker(shop.app))

    with ExitStack() as stack:
        yield open_


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("count", [1, 3])
def test_a_worker_reads_plain_rows_directly_and_the_job_can_change_them(open_worker, kind, count):
    shop, worker = open_worker(kind)

    @shop.jobs.task("pay")
    def pay(order):
        assert shop.session.get(Order, order.id) is order
        order.state = f"directly: {is_read_directly(order)}"
        shop.session.commit()

    shop.jobs.dispatch_many([pay(shop.add_order()) for _ in range(count)])
    worker.run_all()

    assert shop.rows("SELECT state FROM orders") == [("directly: True",)] * count


def test_a_transaction_that_a_carried_value_has_begun_loads_the_rows(open_worker):
    shop, worker = open_worker()
    shop.jobs.carry("tenant", lambda: 1, lambda value: shop.session.execute(sa.text("SELECT 1")))
    shop.jobs.dispatch(shop.jobs.task("look")(lambda order: note(is_read_directly(order)))(shop.add_order()))

    worker.run_all()

    assert shop.noted == [False]


def test_one_missing_row_among_plain_rows_fails_the_job(open_worker):
    shop, worker = open_worker()
    shop.jobs.dispatch(shop.jobs.task("look")(lambda orders: None)([shop.add_order(), shop.add_order()]))
    shop.session.execute(sa.delete(Order).filter_by(id=2))
    shop.session.commit()

    worker.run_all()[0].assert_failed_with(ModelNotFound, "order#2")


Colour = enum.Enum("Colour", "RED GREEN")

SAMPLES = {
    int: 1,
    bool: True,
    str: "é",
    bytes: b"\x01",
    float: 1.5,
    Decimal: Decimal(2),
    uuid.UUID: uuid.UUID(int=7),
    dt.date: dt.date(2030, 1, 2),
    dt.time: dt.time(3, 4),
    dt.datetime: dt.datetime(2030, 1, 2, 3, 4),
    dt.timedelta: dt.timedelta(hours=1),
}


def sample_for(column_type):
    if isinstance(column_type, sa.Enum):
        return column_type.enums[0]
    if isinstance(column_type, sa.JSON | sa.PickleType):
        return {"tags": [1]}
    if isinstance(column_type, sa.Uuid) and not column_type.as_uuid:
        return str(SAMPLES[uuid.UUID])
    return SAMPLES[column_type.python_type]


def describe(row):
    state = sa.inspect(row)
    flags = "key identity_token persistent modified expired expired_attributes unloaded callables load_options"
    values = {name: (type(value), value) for name, value in state.dict.items() if value is not state}
    history = {each.key: state.attrs[each.key].history for each in state.mapper.column_attrs}
    return type(row), values, history, {name: getattr(state, name) for name in flags.split()}


def assert_loads_alike(mapper, engine):
    values = {column.key: sample_for(column.type) for column in mapper.local_table.columns if not column.computed}
    with engine.begin() as connection:
        connection.execute(sa.insert(mapper.local_table).values(values))
    with Session(engine) as usual, Session(engine) as direct:
        expected = usual.scalars(sa.select(mapper)).one()
        (row,) = read_plain_rows(direct, mapper, sa.inspect(expected).identity).values()
        attach(direct, [sa.inspect(row)])
        assert describe(row) == describe(expected)

        usual.refresh(expected)
        direct.refresh(row)
        assert describe(row) == describe(expected)


@pytest.mark.parametrize("server", [None, POSTGRESQL, MARIADB], ids=["sqlite", "postgresql", "mariadb"])
def test_every_plain_type_and_lazy_relationship_loads_as_through_the_session(request, engine, server):
    if server is not None:
        engine = sa.create_engine(request.getfixturevalue("databases").url(server), poolclass=sa.NullPool)
    types = [sa.Boolean, sa.Text, sa.LargeBinary, sa.Float, sa.Numeric, sa.Uuid, sa.Date, sa.Time, sa.DateTime]
    types += [sa.Interval, sa.JSON, sa.PickleType, sa.Enum(Colour, native_enum=False)]
    types += [Upper(20), Upper(20).with_variant(Upper(30), "postgresql"), decorate(sa.Date, dt.date)]
    types += [decorate(each, each().python_type, process_result_value=describe_value) for each in types[:10]]
    types += [decorate(sa.JSON, str, process_result_value=describe_value)]
    types += [decorate(sa.CHAR, uuid.UUID, process_result_value=describe_value, load_dialect_impl=native_uuid_or_text)]
    columns = {f"value_{index}": mapped_column(f"column {index}", each) for index, each in enumerate(types)}
    lazy = ["select", "raise", "raise_on_sql", "dynamic", "write_only"]
    relationships = {name: orm.relationship("Thing", lazy=name, viewonly=True) for name in lazy}
    model = define_model(**columns, **relationships, alias=orm.synonym("kind"))
    model.metadata.create_all(engine)
    try:
        assert_loads_alike(orm.class_mapper(model), engine)
    finally:
        model.metadata.drop_all(engine)


MODULES_WITH_MODELS = [
    "example_app.models",
    "tests.habits.application",
    "tests.sessions.test_lost_changes",
    "tests.records.test_resuming",
    "tests.sessions.test_row_locks",
    "tests.worker.test_prefetched_rows",
    "tests.serializer.test_row_keys",
    "tests.sessions.transactions.conftest",
    "tests.stored.shop",
    "tests.support.apps",
    "tests.serializer.codec.test_malformed_payloads",
    "tests.serializer.codec.test_references",
]


def test_every_model_of_the_suite_loads_as_through_the_session_or_is_left_to_it():
    classes = [each for name in MODULES_WITH_MODELS for each in vars(importlib.import_module(name)).values()]
    registries = {each.registry for each in classes if isinstance(each, type) and hasattr(each, "registry")}
    compared = 0
    for mapper in {mapper for each in registries if isinstance(each, orm.registry) for mapper in each.mappers}:
        engine = sa.create_engine("sqlite://")
        try:
            read_plain_rows(Session(engine), orm.class_mapper(mapper.class_), [None])
        except sa.exc.OperationalError:  # the model is plain, because its missing table was queried
            mapper.local_table.create(engine)
            assert_loads_alike(mapper, engine)
            compared += 1
        engine.dispose()

    assert compared >= 15
