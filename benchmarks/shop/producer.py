"""The web process: `python -m benchmarks.shop.producer LIBRARY`.

For each input line `AMOUNT VARIANT`, it serves that many requests and prints the seconds that they took. A
variant in the library's `WITHOUT_REQUEST` dispatches that many jobs directly instead.
"""

from __future__ import annotations

import gc
import importlib
import sys
import time

from .app import STORE, Order, app, db


def main() -> None:
    """Create the tables, and serve requests until the input ends."""
    library = importlib.import_module(f"benchmarks.shop.with_{sys.argv[1]}")

    @app.post("/")
    def place_order() -> str:
        db.session.add(order := Order())
        db.session.flush()
        library.commit_and_dispatch(order)
        return ""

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
        if dispatch := getattr(library, "WITHOUT_REQUEST", {}).get(app.config["VARIANT"]):
            with app.app_context():
                dispatch(int(amount))
        else:
            for _ in range(int(amount)):
                client.post("/")
        print(time.perf_counter() - began, flush=True)


if __name__ == "__main__":
    main()
