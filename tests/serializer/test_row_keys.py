"""Any row that `session.get()` finds is a valid argument, whatever the type and form of its primary key."""

from __future__ import annotations

import datetime as dt
import enum
import ipaddress
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql

from flask_jobs import Job, ModelNotFound, UnrebuildableJob, UnserializableJob
from flask_jobs.middleware import WithoutOverlapping
from tests.support.apps import InProcessShop, Order
from tests.support.databases import MARIADB, POSTGRESQL, Databases
from tests.support.tiers import first_then

Color = enum.Enum("Color", {"RED": "r", "BLUE": "b"})
Size = enum.StrEnum("Size", {"SMALL": "s", "LARGE": "l"})
Level = enum.IntEnum("Level", {"LOW": 1, "HIGH": 2})


@dataclass(frozen=True)
class Sku:
    number: int


class SkuType(sa.TypeDecorator[Sku]):
    impl = sa.Integer
    cache_ok = True

    def process_bind_param(self, value: Any, dialect: object) -> int:
        return value.number

    def process_result_value(self, value: Any, dialect: object) -> Sku:
        return Sku(value)


class WrappedEnum(sa.TypeDecorator[Color]):
    impl = sa.Enum(Color, native_enum=False)
    cache_ok = True


class LowerCase(sa.TypeDecorator[str]):
    impl = sa.String(10)
    cache_ok = True

    def bind_expression(self, value: Any) -> Any:
        return sa.func.lower(value)


class Slug(str):
    pass


NOON = dt.datetime(2030, 1, 1, 12)
UUIDS = [uuid.UUID(int=0xABC), uuid.UUID(int=0xDEF)]

# Each entry has a column type, two values and, if support is limited, the databases that accept them.
KEYS: dict[str, tuple[Any, ...]] = {
    "enum": (sa.Enum(Color), list(Color)),
    "enum by value": (sa.Enum(Color, values_callable=lambda cls: [one.value for one in cls]), list(Color)),
    "enum set by name": (sa.Enum(Color), ["RED", "BLUE"]),
    "str enum": (sa.Enum(Size), list(Size)),
    "int enum": (sa.Enum(Level), list(Level)),
    "str enum as text": (sa.String(10), list(Size)),
    "int enum as number": (sa.Integer, list(Level)),
    "str subclass": (sa.String(10), [Slug("a"), Slug("b")]),
    "decorator": (SkuType, [Sku(1), Sku(2)]),
    "decorated enum": (WrappedEnum, list(Color)),
    "bind expression": (LowerCase, ["A", "B"]),
    "aware as naive": (sa.DateTime, [NOON.replace(day=day, tzinfo=dt.UTC) for day in (1, 2)], "sqlite", MARIADB),
    "naive as aware": (sa.DateTime(timezone=True), [NOON, NOON.replace(day=2)]),
    "microseconds": (sa.DateTime, [NOON.replace(microsecond=n) for n in (1, 2)], "sqlite", POSTGRESQL),
    "scale": (sa.Numeric(6, 2), [Decimal("1.5"), 2.1]),
    "uuid": (sa.Uuid(as_uuid=False), [UUIDS[0].hex.upper(), UUIDS[1].hex]),
    "padding": (sa.CHAR(5), ["a", "b "]),
    "digits": (sa.Integer, ["1", "02"]),
    "inet": (postgresql.INET, [ipaddress.ip_address("10.0.0.1"), "10.0.0.2/32"], POSTGRESQL),
}

OpenTable = Callable[..., tuple[InProcessShop, Any]]


@pytest.fixture(
    params=first_then(pytest.mark.ci, ["sqlite", POSTGRESQL, MARIADB]), ids=["sqlite", "postgresql", "mariadb"]
)
def server(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def open_table(server: str, open_shop: Callable[..., InProcessShop], databases: Databases) -> Iterator[OpenTable]:
    """A factory that returns a test app in its app context, and a model with the given key columns and a label."""
    with ExitStack() as stack:

        def open_(*types: Any, **options: Any) -> tuple[InProcessShop, Any]:
            shop = open_shop(url=None if server == "sqlite" else databases.url(server))
            base = orm.declarative_base()
            keys = {f"key{n}": sa.Column(kind, primary_key=True, autoincrement=False) for n, kind in enumerate(types)}
            model = type("Item", (base,), {"__tablename__": "items", "label": sa.Column(sa.String(10)), **keys})
            base.metadata.create_all(shop.engine)
            stack.callback(base.metadata.drop_all, shop.engine)
            stack.enter_context(shop.context())
            return shop, shop.jobs.model("item", **options)(model)

        yield open_


def flush_rows(shop: InProcessShop, model: Any, values: list[Any], **others: Any) -> list[Any]:
    rows = [model(key0=value, label=str(number), **others) for number, value in enumerate(values)]
    for row in rows:
        shop.session.add(row)
        shop.session.flush()
    return rows


def recording_task(shop: InProcessShop, seen: list[Any], name: str = "label") -> Any:
    return shop.jobs.task("record")(lambda rows: seen.append([getattr(row, name) for row in rows]))


@pytest.mark.parametrize("is_composite", [False, True], ids=["single", "composite"])
@pytest.mark.parametrize("kind", KEYS)
def test_job_receives_its_rows(open_table: OpenTable, server: str, kind: str, is_composite: bool) -> None:
    column_type, values, *servers = KEYS[kind]
    if servers and server not in servers:
        pytest.skip("session.get() does not find such a key on this database")
    shop, model = open_table(column_type, *[sa.Integer] * is_composite)
    seen: list[Any] = []
    record = recording_task(shop, seen)
    rows = flush_rows(shop, model, values, **{"key1": 7} if is_composite else {})

    shop.jobs.dispatch_many([record(rows[:1]), record(rows[::-1])])
    shop.session.commit()
    shop.jobs.work_one().assert_done()
    shop.jobs.work_one().assert_done()

    assert seen == [["0"], ["1", "0"]]


@pytest.mark.parametrize("server", [MARIADB], ids=["mariadb"])
def test_key_lookup_respects_the_column_collation(open_table: OpenTable) -> None:
    shop, model = open_table(sa.String(10))
    seen: list[Any] = []
    shop.jobs.dispatch(recording_task(shop, seen)(flush_rows(shop, model, ["ada", "bo"])))
    shop.session.execute(sa.text("UPDATE items SET key0 = upper(key0)"))
    shop.session.commit()

    shop.jobs.work_one().assert_done()

    assert seen == [["0", "1"]]


@pytest.mark.parametrize("kind", ["enum", "decorator"])
def test_rows_with_converted_keys_are_loaded_in_one_query(open_table: OpenTable, kind: str) -> None:
    shop, model = open_table(KEYS[kind][0], sa.Integer)
    shop.jobs.dispatch(recording_task(shop, [])(flush_rows(shop, model, KEYS[kind][1], key1=7)))
    shop.session.commit()
    statements: list[str] = []
    sa.event.listen(shop.engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))

    shop.jobs.work_one().assert_done()

    assert sum("FROM items" in statement for statement in statements) == 1


@pytest.mark.parametrize("kind", ["enum", "decorator", "digits"])
def test_rows_are_reloaded_after_acquiring_a_lock(open_table: OpenTable, kind: str) -> None:
    shop, model = open_table(KEYS[kind][0])
    seen: list[str] = []

    class Relabel:
        def handle(self, job: Job, call_next: Callable[[], None]) -> None:
            with shop.engine.begin() as connection:
                connection.execute(sa.update(model).values(label="new"))
            call_next()

    @shop.jobs.task("read", middleware=[Relabel(), WithoutOverlapping("items")])
    def read(rows: list[Any]) -> None:
        seen.extend(row.label for row in rows)

    shop.jobs.dispatch(read(flush_rows(shop, model, KEYS[kind][1])))
    shop.session.commit()
    shop.jobs.work_one().assert_done()

    assert seen == ["new", "new"]


@pytest.mark.parametrize("server", ["sqlite"])
class TestOnAnyDatabase:
    @pytest.mark.parametrize("kind", ["enum", "decorator"])
    def test_the_fake_restores_the_key_even_of_a_deleted_row(self, open_table: OpenTable, kind: str) -> None:
        column_type, values = KEYS[kind]
        shop, model = open_table(column_type)
        record, rows = recording_task(shop, []), flush_rows(shop, model, values)

        with shop.jobs.fake() as fake:
            shop.jobs.dispatch(record(rows))
            shop.session.delete(rows[1])
            shop.session.commit()

            fake.assert_pushed(record, lambda job: [row.key0 for row in job.arguments["rows"]] == values)

    def test_missing_row_error_shows_the_column_value_of_the_key(self, open_table: OpenTable) -> None:
        shop, model = open_table(sa.Enum(Color))
        rows = flush_rows(shop, model, list(Color))
        shop.jobs.dispatch(recording_task(shop, [])(rows))
        shop.session.delete(rows[1])
        shop.session.commit()

        assert "database: item#BLUE." in str(shop.jobs.work_one().error)

    def test_a_removed_enum_member_fails_the_job_instead_of_discarding_it(self, open_table: OpenTable) -> None:
        shop, model = open_table(sa.Enum(Color))
        shop.jobs.dispatch(recording_task(shop, [])(flush_rows(shop, model, [Color.RED])))
        shop.session.commit()
        key = sa.Column(sa.Enum(enum.Enum("Color", ["BLUE"])), primary_key=True)
        changed = type("Item", (orm.declarative_base(),), {"__tablename__": "items", "key0": key})
        shop.jobs.model("item", delete_when_missing=True)(changed)

        shop.jobs.work_one().assert_failed_with(UnrebuildableJob)

    def test_a_codec_does_not_apply_to_a_key(self, open_table: OpenTable) -> None:
        shop, model = open_table(sa.Uuid)
        shop.jobs.codec(uuid.UUID, "id", str, uuid.UUID)
        shop.jobs.dispatch(recording_task(shop, [])(flush_rows(shop, model, UUIDS)))
        shop.session.commit()

        shop.jobs.work_one().assert_done()

    def test_a_key_without_a_scalar_form_is_rejected_at_dispatch(self, open_table: OpenTable) -> None:
        shop, model = open_table(sa.PickleType)

        with pytest.raises(UnserializableJob, match="Item whose primary key cannot be stored"):
            shop.jobs.dispatch(recording_task(shop, [])(flush_rows(shop, model, [Sku(1)])))

    def test_error_suggests_soft_deletion_if_a_filter_hides_the_row(self, open_table: OpenTable) -> None:
        shop, model = open_table(sa.Integer)
        shop.jobs.dispatch(recording_task(shop, [])(flush_rows(shop, model, [1, 2])))
        shop.session.commit()

        @sa.event.listens_for(shop.session, "do_orm_execute")
        def hide(execution: orm.ORMExecuteState) -> None:
            execution.statement = execution.statement.options(orm.with_loader_criteria(model, model.label != "1"))

        error = shop.jobs.work_one().error

        assert isinstance(error, ModelNotFound)
        assert "soft-deleted" in str(error)


@pytest.mark.parametrize("event", ["before_insert", "after_insert", "after_flush", "after_flush_postexec"])
def test_a_new_row_can_be_dispatched_during_its_flush(open_table: OpenTable, event: str) -> None:
    shop, model = open_table(sa.Integer)
    seen: list[Any] = []
    record, row = recording_task(shop, seen), model(key0=1, label="new")
    target = shop.session() if "flush" in event else model
    sa.event.listen(target, event, lambda *_: shop.jobs.dispatch(record([row])))

    shop.session.add(row)
    shop.session.commit()
    shop.jobs.work_one().assert_done()

    assert seen == [["new"]]


def test_a_row_dispatched_from_after_update_has_its_new_key(open_table: OpenTable) -> None:
    shop, model = open_table(sa.Integer, sa.Integer)
    seen: list[Any] = []
    record, (row,) = recording_task(shop, seen, "key0"), flush_rows(shop, model, [1], key1=7)
    shop.session.commit()
    sa.event.listen(model, "after_update", lambda *_: shop.jobs.dispatch(record([row])))

    row.key0 = 2
    shop.session.commit()
    shop.jobs.work_one().assert_done()

    assert seen == [[2]]


def test_a_generated_key_is_not_available_before_the_insert(jobs_shop: InProcessShop) -> None:
    record, order = recording_task(jobs_shop, []), Order()
    sa.event.listen(jobs_shop.session(), "before_flush", lambda *_: jobs_shop.jobs.dispatch(record([order])))
    jobs_shop.session.add(order)

    with pytest.raises(UnserializableJob, match="dispatch from `after_insert`"):
        jobs_shop.session.flush()
