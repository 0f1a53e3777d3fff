"""The kinds of statement that a program runs. Before each program, `items` has one row: id 1, with a stock of 5."""

from contextlib import closing, suppress

import sqlalchemy as sa
from application import Item, db
from sqlalchemy.dialects import mysql, postgresql, sqlite

session = db.session


def run(statement, parameters=None):
    result = session.execute(sa.text(statement) if isinstance(statement, str) else statement, parameters)
    result.close()


def fetch(statement):
    session.execute(sa.text(statement) if isinstance(statement, str) else statement).all()


def flushed(change):
    change()
    session.flush()


def caught(statement):
    with suppress(sa.exc.DBAPIError):
        statement()


def add(item_id=2):
    session.add(Item(id=item_id, stock=1))


def change(stock=4):
    session.get(Item, 1).stock = stock


def delete():
    session.delete(session.get(Item, 1))


def update(item_id):
    return sa.update(Item).where(Item.id == item_id).values(stock=4)


def insert_unless_present(item_id):
    if db.engine.name == "mariadb":
        return mysql.insert(Item).values(id=item_id, stock=1).prefix_with("IGNORE")
    insert = sqlite.insert if db.engine.name == "sqlite" else postgresql.insert
    return insert(Item).values(id=item_id, stock=1).on_conflict_do_nothing()


def update_in_cte(item_id):
    changed = update(item_id).returning(Item.id).cte()
    fetch(sa.select(changed.c.id))


def update_through_a_cursor():
    with closing(session.connection().connection.cursor()) as cursor:
        cursor.execute("UPDATE items SET stock = 4")


def update_in_a_savepoint_that_is_rolled_back():
    savepoint = session.begin_nested()
    run(update(1))
    savepoint.rollback()


def insert_a_duplicate_in_a_savepoint():
    with session.begin_nested():
        add(1)


UPDATE = "UPDATE items SET stock = 4 WHERE id = :id"

ON_ALL_DATABASES = {
    "none": lambda: None,
    "SELECT": lambda: session.get(Item, 1),
    "text SELECT": lambda: fetch("SELECT * FROM items"),
    "text WITH SELECT": lambda: fetch("WITH found AS (SELECT * FROM items) SELECT * FROM found"),
    "EXPLAIN": lambda: fetch("EXPLAIN SELECT * FROM items"),
    "function that reads": lambda: fetch(sa.select(sa.func.abs(-1))),
    "SELECT FOR UPDATE": lambda: session.get(Item, 1, with_for_update=True),
    "pending add": add,
    "pending change": change,
    "pending change to the same value": lambda: change(5),
    "pending delete": delete,
    "flushed add": lambda: flushed(add),
    "flushed change": lambda: flushed(change),
    "flushed delete": lambda: flushed(delete),
    "INSERT": lambda: run(sa.insert(Item).values(id=2, stock=1)),
    "UPDATE": lambda: run(update(1)),
    "UPDATE of no row": lambda: run(update(9)),
    "DELETE": lambda: run(sa.delete(Item)),
    "DELETE of no row": lambda: run(sa.delete(Item).where(Item.id == 9)),
    "text INSERT": lambda: run("INSERT INTO items VALUES (2, 1)"),
    "text INSERT of no row": lambda: run("INSERT INTO items SELECT 2, 1 FROM items WHERE id = 9"),
    "text UPDATE": lambda: run(UPDATE, {"id": 1}),
    "text UPDATE of no row": lambda: run(UPDATE, {"id": 9}),
    "text DELETE": lambda: run("/* all */ delete from items"),
    "text DELETE of no row": lambda: run("DELETE FROM items WHERE id = 9"),
    "ON CONFLICT DO NOTHING": lambda: run(insert_unless_present(2)),
    "ON CONFLICT DO NOTHING of no row": lambda: run(insert_unless_present(1)),
    "executemany": lambda: run(UPDATE, [{"id": 1}, {"id": 9}]),
    "executemany of no row": lambda: run(UPDATE, [{"id": 8}, {"id": 9}]),
    "RETURNING": lambda: fetch(sa.delete(Item).returning(Item.id)),
    "RETURNING of no row": lambda: fetch(sa.delete(Item).where(Item.id == 9).returning(Item.id)),
    "DDL": lambda: run("DROP TABLE IF EXISTS missing"),
    "DBAPI cursor": update_through_a_cursor,
    "UPDATE rolled back to a savepoint": update_in_a_savepoint_that_is_rolled_back,
    "failed SELECT": lambda: caught(lambda: fetch("SELECT * FROM missing")),
    "UPDATE, failed SELECT": lambda: (run(update(1)), caught(lambda: fetch("SELECT * FROM missing"))),
    "failed INSERT": lambda: caught(lambda: run("INSERT INTO items VALUES (1, 1)")),
    "failed flush": lambda: caught(lambda: flushed(lambda: add(1))),
    "failed flush in a savepoint": lambda: caught(insert_a_duplicate_in_a_savepoint),
}

STATEMENTS = {
    "sqlite": {
        **ON_ALL_DATABASES,
        "PRAGMA": lambda: run("PRAGMA defer_foreign_keys = ON"),
        "text WITH UPDATE": lambda: run("WITH found AS (SELECT 1) UPDATE items SET stock = 4"),
    },
    "postgresql": {
        **ON_ALL_DATABASES,
        "SET": lambda: run("SET LOCAL statement_timeout = 60000"),
        "text SELECT FOR UPDATE": lambda: fetch("SELECT * FROM items FOR UPDATE"),
        "LOCK TABLE": lambda: run("LOCK TABLE items"),
        "advisory lock": lambda: fetch("SELECT pg_advisory_xact_lock(1)"),
        "function that writes": lambda: fetch("SELECT sell()"),
        "CTE write": lambda: update_in_cte(1),
        "CTE write of no row": lambda: update_in_cte(9),
        "text WITH UPDATE": lambda: fetch("WITH sold AS (UPDATE items SET stock = 4 RETURNING id) SELECT * FROM sold"),
    },
    "mariadb": {
        **ON_ALL_DATABASES,
        "SET": lambda: run("SET @tenant = 1"),
        "text SELECT FOR UPDATE": lambda: fetch("SELECT * FROM items FOR UPDATE"),
        "function that writes": lambda: fetch("SELECT sell()"),
    },
}

CREATE_FUNCTION = {
    "postgresql": "CREATE FUNCTION sell() RETURNS int LANGUAGE sql AS 'UPDATE items SET stock = 4 RETURNING id'",
    "mariadb": "CREATE FUNCTION sell() RETURNS int DETERMINISTIC BEGIN UPDATE items SET stock = 4; RETURN 1; END",
}
