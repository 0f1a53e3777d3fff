"""The web process: `python -m benchmarks.shop.producer LIBRARY`.

For each input line `AMOUNT VARIANT`, it serves that many requests and prints the seconds that they took. A
variant in the library's `BULK` or `WITHOUT_REQUEST` dispatches that many jobs directly instead.
"""

from __future__ import annotations

import gc
import importlib
import sys
import time
from collections.abc import Callable

from flask.testing import FlaskClient

from .app import IS_TYPICAL, STORE, Order, app, db

CHUNK_SIZE = 1_000


def main() -> None:
    """Create the tables, and serve requests until the input ends."""
    library = importlib.import_module(f"benchmarks.shop.with_{sys.argv[1]}")

    @app.post("/")
    def place_order() -> str:
        db.session.add(order := Order())
        db.session.flush()
        library.commit_and_dispatch(order)
        return ""

    @app.get("/")
    def show_order() -> str:
        return str(db.session.get(Order, 1))

    with app.app_context():
        if STORE == "SQLite":
            db.session.execute(db.text("PRAGMA journal_mode = WAL")).all()
        db.create_all()
        library.prepare()
    app.config["PROPAGATE_EXCEPTIONS"] = True
    client = app.test_client()
    gc.freeze()  # a single full collection would distort a short measurement
    for line in sys.stdin:
        amount, app.config["VARIANT"] = line.split()
        began = time.perf_counter()
        if dispatch_many := library.BULK.get(app.config["VARIANT"]):
            _fill(dispatch_many, int(amount), with_orders=app.config["VARIANT"] == "invoice")
        elif dispatch := getattr(library, "WITHOUT_REQUEST", {}).get(app.config["VARIANT"]):
            with app.app_context():
                dispatch(int(amount))
        else:
            for _ in range(int(amount)):
                if IS_TYPICAL:
                    began += _browse(client)
                client.post("/")
        print(time.perf_counter() - began, flush=True)


def _browse(client: FlaskClient) -> float:
    """Serve a read-only request, and return its seconds. Its rollback makes psycopg drop its prepared statements."""
    began = time.perf_counter()
    client.get("/")
    return time.perf_counter() - began


def _fill(dispatch_many: Callable[[range], object], amount: int, *, with_orders: bool) -> None:
    with app.app_context():
        first = 1
        if with_orders:
            first += db.session.scalar(db.select(db.func.max(Order.id))) or 0
            db.session.execute(db.insert(Order), [{"id": first + offset} for offset in range(amount)])
            db.session.commit()
        for start in range(first, first + amount, CHUNK_SIZE):
            dispatch_many(range(start, min(start + CHUNK_SIZE, first + amount)))
        db.session.commit()


if __name__ == "__main__":
    main()
