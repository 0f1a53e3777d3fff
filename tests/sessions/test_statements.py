"""Which statements count as a write."""

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import mysql, postgresql, sqlite
from sqlalchemy.engine.default import DefaultExecutionContext

from flask_jobs.sessions.statements import effect_of

orders = sa.table("orders", sa.column("id"), sa.column("state"))


class Context(DefaultExecutionContext):
    """A minimal stand-in for the execution context that SQLAlchemy passes to listeners."""

    def __init__(self, compiled):
        self.compiled = compiled
        self.dialect = compiled.dialect


def is_read_only(statement, context):
    return not effect_of(statement, context).defers


def compiles_to_read(statement, dialect):
    compiled = statement.compile(dialect=dialect)
    return is_read_only(str(compiled), Context(compiled))


DIALECTS = {"sqlite": sqlite.dialect(), "postgresql": postgresql.dialect(), "mysql": mysql.dialect()}

deleted = sa.delete(orders).returning(orders.c.id).cte("deleted")

READS = {
    "select": sa.select(orders),
    "union": sa.union(sa.select(orders.c.id), sa.select(orders.c.id).limit(1)),
    "cte": sa.select(sa.select(orders).cte("some").c.id),
    "exists": sa.select(sa.exists().where(orders.c.id == 1)),
    "the words in a value": sa.select(orders).where(orders.c.state == sa.literal_column("'WITH UPDATE'")),
    "text": sa.text("SELECT 1"),
    "text with columns": sa.text("SELECT id FROM orders").columns(orders.c.id),
}

WRITES = {
    "insert": sa.insert(orders).values(id=1),
    "update": sa.update(orders).values(state="x"),
    "delete": sa.delete(orders),
    "insert from select": sa.insert(orders).from_select(["id"], sa.select(orders.c.id)),
    "for update": sa.select(orders).with_for_update(),
    "for share": sa.select(orders).with_for_update(read=True),
    "for key share": sa.select(orders).with_for_update(read=True, key_share=True),
    "text with columns": sa.text("DELETE FROM orders RETURNING id").columns(orders.c.id),
    "text": sa.text("UPDATE orders SET state = 'x'"),
    "a changing common table expression": sa.select(deleted.c.id),
    "one beside the select": sa.select(orders.c.id).add_cte(sa.insert(orders).values(id=1).cte("new")),
}


@pytest.mark.parametrize("dialect", DIALECTS.values(), ids=DIALECTS)
@pytest.mark.parametrize("statement", READS.values(), ids=READS)
def test_a_plain_select_is_read_only(statement, dialect):
    assert compiles_to_read(statement, dialect)


@pytest.mark.parametrize("dialect", DIALECTS.values(), ids=DIALECTS)
@pytest.mark.parametrize("statement", WRITES.values(), ids=WRITES)
def test_modifying_or_locking_statement_is_a_write(statement, dialect):
    assert not compiles_to_read(statement, dialect)


def test_locking_subquery_is_a_write_if_the_dialect_supports_it():
    inner = sa.select(orders.c.id).with_for_update(skip_locked=True).subquery()

    assert not compiles_to_read(sa.select(inner.c.id), DIALECTS["postgresql"])


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT 1",
        "\n  select * from orders",
        "(SELECT 1) UNION (SELECT 2)",
        "-- by the report\nSELECT 1",
        "/* by\nthe report */ SELECT 1",
        "SAVEPOINT sa_savepoint_1",
        "RELEASE SAVEPOINT sa_savepoint_1",
        "ROLLBACK TO SAVEPOINT sa_savepoint_1",
        "BEGIN IMMEDIATE",
    ],
)
def test_read_only_raw_sql_is_classified_as_a_read(statement):
    assert is_read_only(statement, None)


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO orders VALUES (1)",
        "SELECTED",
        "WITH x AS (SELECT 1) SELECT * FROM x",
        "PRAGMA foreign_keys = ON",
        "CREATE TABLE x (id INTEGER)",
        "SET LOCAL lock_timeout = '1s'",
        "SELECT * FROM orders FOR UPDATE",
        "select * from orders\nfor no key update skip locked",
        "SELECT * FROM orders LOCK IN SHARE MODE",
        "/* SELECT 1 */ DELETE FROM orders",
        "-- SELECT 1\nDELETE FROM orders",
        "",
    ],
)
def test_raw_sql_that_may_write_is_classified_as_a_write(statement):
    assert not is_read_only(statement, None)


@pytest.mark.parametrize(
    ("statement", "writes"),
    [
        ("WITH sales AS (SELECT 5 AS cents) SELECT sum(cents) FROM sales", False),
        ("WITH due AS (SELECT * FROM orders FOR UPDATE) SELECT replace(state, 'a', 'b') FROM due", False),
        ("WITH log AS (SELECT '(DELETE FROM x); INSERT INTO' AS \"into\") SELECT * FROM log -- into", False),
        ("SELECT (insert('abc', 1, 1, 'x')), updated_at FROM orders INTO @text, @time", False),
        ("/* tenant */ SET LOCAL search_path = acme; SET ROLE reader;", False),
        ("EXPLAIN ANALYZE SELECT 1", False),
        ("VALUES (1)", False),
        ("LOCK TABLE orders", False),
        ("WITH old AS (DELETE FROM orders RETURNING id) SELECT * FROM old", True),
        ("with old as (select 1) update orders set state = 'x'", True),
        ("WITH new AS (SELECT 1) INSERT INTO orders SELECT * FROM new", True),
        ("EXPLAIN ANALYZE DELETE FROM orders", True),
        ("SELECT * INTO archive FROM orders", True),
        ("SELECT 1; DELETE FROM orders", True),
        ("SET LOCAL lock_timeout = '1s'; TRUNCATE orders", True),
        ("CALL close_month()", True),
    ],
)
def test_only_statements_that_change_data_count_as_writes(statement, writes):
    assert effect_of(statement, None).writes is writes


def classify(statement, dialect):
    compiled = statement.compile(dialect=DIALECTS[dialect])
    return effect_of(str(compiled), Context(compiled))


@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize(
    "sql", ["SELECT pg_advisory_lock({})", "SELECT get_lock({}) FROM t", "SELECT set_tenant({})", "SELECT {} FROM t"]
)
def test_literals_comments_and_parameter_names_do_not_change_the_effect(sql, dialect):
    words = "from x FOR UPDATE; INTO set_config pg_advisory_xact_lock(1)"
    escaped = {"postgresql": rf"E'it\'s {words}'", "mysql": rf"'it\'s {words}'", "sqlite": rf"'C:\' || '{words}'"}
    values = [f"'{words}'", escaped[dialect], f"1 /* {words} */", f"1 -- {words}\n", ":from_id", ":from", ":into"]

    for build in (sa.text, lambda text: sa.select(sa.text(text.removeprefix("SELECT ")))):
        expected = classify(build(sql.format(1)), dialect)
        assert expected.takes_lock is ("lock" in sql)
        assert [value for value in values if classify(build(sql.format(value)), dialect) != expected] == []
