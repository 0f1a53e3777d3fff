"""Jobs that use SQLite from several worker threads. The files in the working directory tell the test what happened."""

import sqlite3
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs

INSERT = "INSERT INTO stock (amount) VALUES (5)"
AUTOCOMMIT = {"isolation_level": "AUTOCOMMIT"}

# Each scenario has its own database. A step is an SQL statement or a function of the connection.
HOLDING = {
    "insert": [INSERT],
    "insert-with-a-kept-result": [lambda connection: connection.execute(stock.insert().values(amount=5))],
    "replace": ["REPLACE INTO stock VALUES (1, 5)"],
    "update-of-no-row": ["UPDATE stock SET amount = 5 WHERE id = 0"],
    "returning": [lambda connection: connection.exec_driver_sql(f"{INSERT} RETURNING id").all()],
    "returning-in-part": [lambda connection: connection.scalar(sa.text("DELETE FROM stock RETURNING id"))],
    "returning-many": [lambda connection: connection.execute(stock.insert().returning(stock), [{"amount": 5}] * 3)],
    "executemany": [lambda connection: connection.execute(stock.insert(), [{"amount": 5}] * 3)],
    "running-executemany": [
        lambda connection: connection.exec_driver_sql("INSERT INTO stock (amount) VALUES (stall(?))", [(0,), (1,)])
    ],
    "running-second-write": [INSERT, "UPDATE stock SET amount = stall(1)"],
    "running-query": [INSERT, "SELECT stall(1)"],
    "common-table-expression": ["BEGIN", "WITH new AS (SELECT 5) INSERT INTO stock (amount) SELECT * FROM new"],
    "trigger": ["INSERT INTO stock_view VALUES (5)"],
    "ddl-after-a-write": [INSERT, "CREATE TABLE other (id)"],
    "error-after-a-write": [INSERT, lambda connection: fail(connection, "INSERT INTO stock VALUES (1, 5)")],
    "released-savepoint": ["BEGIN", lambda connection: write_in_savepoint(connection)],
    "rolled-back-savepoint": ["BEGIN", "SAVEPOINT a", INSERT, "ROLLBACK TO a"],
    "autocommit-with-begin": ["BEGIN", INSERT],
    "autocommit-in-savepoint": ["SAVEPOINT a", "SAVEPOINT b", INSERT, "RELEASE b"],
}
NOT_HOLDING = {
    "read": ["BEGIN", "SELECT * FROM stock"],
    "commit": [INSERT, lambda connection: db.session.commit()],
    "rollback": [INSERT, lambda connection: db.session.rollback()],
    "commit-statement": [INSERT, "COMMIT"],
    "rollback-statement": [INSERT, "ROLLBACK"],
    "rollback-by-an-error": [
        INSERT,
        lambda connection: fail(connection, "INSERT OR ROLLBACK INTO stock VALUES (1, 5)"),
    ],
    "released-outermost-savepoint": ["SAVEPOINT a", INSERT, "RELEASE a"],
    "ddl": ["CREATE TABLE other (id)"],
    "temporary-table": ["BEGIN", "CREATE TEMP TABLE other (id)"],
    "locked-out": [lambda connection: write_while_locked(connection, busy_timeout=0)],
    "waiting": [lambda connection: write_while_locked(connection, busy_timeout=100_000)],
    "autocommit": [INSERT],
    "autocommit-after-savepoint": [lambda connection: write_in_savepoint(connection)],
}
if sys.version_info >= (3, 12):
    HOLDING["attribute-false"] = [INSERT]
    HOLDING["attribute-true-with-begin"] = ["BEGIN", INSERT]
    NOT_HOLDING["attribute-true"] = [INSERT]
SCENARIOS = {**HOLDING, **NOT_HOLDING, "last": [INSERT]}

SCHEMA = """
CREATE TABLE stock (id INTEGER PRIMARY KEY, amount);
INSERT INTO stock VALUES (1, 1), (2, 2), (3, 3);
CREATE VIEW stock_view AS SELECT amount FROM stock;
CREATE TRIGGER stock_insert INSTEAD OF INSERT ON stock_view BEGIN INSERT INTO stock (amount) VALUES (new.amount); END;
"""

COUNT_TO = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 50000) "

# Seconds in which the worker checks its transactions at least once.
CHECK_INTERVAL = 1.5


class WatchedConnection(sqlite3.Connection):
    """Records what other threads do with it while a job's thread has it checked out."""

    user = None
    is_closing = False
    closes_slowly = False

    def __getattribute__(self, name):
        get = super().__getattribute__
        is_foreign = get("user") not in (None, threading.get_ident())
        if is_foreign and hasattr(sqlite3.Connection, name) and (name != "interrupt" or get("is_closing")):
            with Path("foreign-calls").open("a") as file:
                file.write(f"{threading.current_thread().name}: {name}\n")
            raise RuntimeError("The real call might never return.")
        return get(name)

    def close(self):
        self.is_closing = True
        if self.closes_slowly:
            time.sleep(2)
        super().close()


def bind_options(name):
    connect_args = {"factory": WatchedConnection}
    if name.startswith("attribute"):
        connect_args["autocommit"] = "true" in name
    mode = AUTOCOMMIT if name.startswith("autocommit") else {}
    return {"url": f"sqlite:///{name}.sqlite", "connect_args": connect_args, **mode}


app = Flask(__name__, instance_path=str(Path.cwd()))
app.config["SECRET_KEY"] = "not a secret"
app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite:///shop.sqlite?timeout=30"
app.config["SQLALCHEMY_BINDS"] = {name: bind_options(name) for name in SCENARIOS}
db = SQLAlchemy(app)
jobs = Jobs(app)
stock = db.Table("stock", sa.Column("id", sa.Integer, primary_key=True), sa.Column("amount", sa.Integer))

arrivals = threading.Semaphore(0)
all_writers = threading.Barrier(4)


def connect(name):
    """Return the session's connection to a database, and watch it from now on."""
    connection = db.session.connection(bind_arguments={"bind": db.engines[name]})
    raw = connection.connection.dbapi_connection
    raw.create_function("stall", 1, lambda stalls: stall() if stalls else 0)
    raw.user = threading.get_ident()
    sa.event.listen(connection.engine, "checkin", lambda *_: setattr(raw, "user", None))
    return connection


def stall():
    """Stay in the present state until the test has seen enough."""
    arrivals.release()
    while not Path("finish").exists():
        time.sleep(0.1)
    return 0


def fail(connection, statement):
    with suppress(sa.exc.DBAPIError):
        connection.exec_driver_sql(statement)


def write_in_savepoint(connection):
    with connection.begin_nested():
        connection.exec_driver_sql(INSERT)


def write_while_locked(connection, *, busy_timeout):
    connection.exec_driver_sql(f"PRAGMA busy_timeout = {busy_timeout}")
    holder = sqlite3.connect(connection.engine.url.database, check_same_thread=False)
    holder.execute("BEGIN IMMEDIATE")

    def hold():
        with closing(holder):
            stall()

    threading.Thread(target=hold).start()
    fail(connection, INSERT)


def run_scenario(name):
    if name == "last":  # starts a check later than all others, so that its warning follows theirs
        # One arrival from each other job, and one more from the thread that holds the lock in "locked-out".
        for _ in range(len(SCENARIOS)):
            arrivals.acquire()
        time.sleep(CHECK_INTERVAL)
    connection = connect(name)
    results = [
        connection.exec_driver_sql(step) if isinstance(step, str) else step(connection) for step in SCENARIOS[name]
    ]
    stall()
    results.clear()
    db.session.rollback()


def create_task(name):
    @jobs.task(name)
    def task():
        run_scenario(name)

    return task


scenario_tasks = [create_task(name) for name in SCENARIOS]


@jobs.task("restock")
def restock(searches):
    """Write at the same time as three other jobs. One of them keeps the lock while SQLite calls back into Python."""
    all_writers.wait(60)
    while not searches and not Path("locked").exists():
        time.sleep(0.01)
    db.session.execute(stock.insert().values(amount=5))
    if searches:
        Path("locked").touch()
        search()
    db.session.commit()


def search():
    numbers = sa.text(f"{COUNT_TO} SELECT n FROM numbers").columns(n=sa.Integer).subquery()
    query = sa.select(sa.func.count()).where(sa.cast(numbers.c.n, sa.Text).regexp_match("7$"))
    deadline = time.monotonic() + CHECK_INTERVAL
    while time.monotonic() < deadline:
        assert db.session.scalar(query) == 5_000


@jobs.task("endless", timeout=0.5)
def endless():
    connection = connect("insert")
    connection.exec_driver_sql(INSERT)
    connection.exec_driver_sql("WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n")


@jobs.task("closing", timeout=0.5)
def close_slowly():
    connection = connect("replace")
    connection.connection.dbapi_connection.closes_slowly = True
    connection.invalidate()


WORKLOADS = {
    "scenarios": lambda: [task() for task in scenario_tasks],
    "writers": lambda: [restock(searches=number == 0) for number in range(all_writers.parties)],
    "timeouts": lambda: [endless(), close_slowly()],
}

if __name__ == "__main__":
    for database in ("shop", *SCENARIOS):
        with closing(sqlite3.connect(f"{database}.sqlite")) as setup:
            setup.executescript(f"PRAGMA synchronous = OFF; {SCHEMA}")
    with app.app_context():
        jobs.dispatch_many(WORKLOADS[sys.argv[1]]())
    print(*HOLDING)
