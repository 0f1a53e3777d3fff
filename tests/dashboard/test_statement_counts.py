"""No page sends more statements for showing more rows."""

import json
from dataclasses import asdict

import pytest

from benchmarks.dashboard import count_queries
from flask_jobs import Access
from flask_jobs.dashboard.blueprint import PAGES
from flask_jobs.driver.locks import Holder
from flask_jobs.operations.jobs.browsing import PAGE
from flask_jobs.operations.notes.heartbeats import SupervisorReport
from flask_jobs.operations.notes.kinds import HEARTBEATS
from tests.support.apps import Note, Order, Ship
from tests.support.stores import STORES, add, command, drain, on


def add_rows(shop, order, number):
    """Add something to every page, and return the values for the placeholders in their paths."""
    jobs, driver = shop.jobs, shop.jobs.driver()
    failing = jobs.task(f"failing-{number}", max_attempts=1)(lambda order: 1 / 0)
    retrying = jobs.task(f"retrying-{number}", backoff=600)(lambda order: 1 / 0)
    jobs.schedule("@yearly", job=Note("yearly"), name=f"plain-{number}")
    jobs.schedule("@yearly", for_each=Order)(failing)
    command(shop, "schedules", "run", f"plain-{number}")
    command(shop, "schedules", "run", f"failing-{number}")
    batch = jobs.batch([Ship(order), *(retrying(order) for _ in range(1 + number // 2))])
    jobs.cancel(jobs.dispatch(Ship(order)))
    drain(jobs)
    waiting = jobs.dispatch(Ship(order))
    jobs.dispatch(Note("ready"), queue=f"queue-{number}")
    driver.store.acquire(f"lock-{number}", Holder(waiting.id, "receipt"), seconds=600)
    report = SupervisorReport(f"host-{number}", 7, ("default",), 60)
    driver.write_notes([HEARTBEATS.note(report.key, json.dumps(asdict(report)))])
    return {"job_id": waiting.id, "batch_id": batch.id, "queue": "default"}


def count_statements(shop, values):
    client, counts = shop.app.test_client(), {}
    for path in [*PAGES, "/search?q=order:1", "/search?q=ship", "/failures?by=job", "/jobs?state=finished"]:
        address = "/ops" + path.replace("<", "{").replace(">", "}").format(**values)
        client.get(address)  # the first request also checks the tables, and groups new failures
        with count_queries() as queries:
            assert client.get(address).status_code == 200
        counts[path] = queries.statements
    return counts


@on(*STORES)
@pytest.mark.ci
def test_the_statements_of_a_page_do_not_grow_with_its_rows(shop):
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    order = add(shop, "new")
    shop.session.commit()
    shop.jobs.dispatch_many((Note("later") for _ in range(PAGE)), delay=900)  # listings begin with a small read
    few = count_statements(shop, [add_rows(shop, order, number) for number in range(2)][-1])
    many = count_statements(shop, [add_rows(shop, order, number) for number in range(2, 7)][-1])

    assert {path: (few[path], count) for path, count in many.items() if count > few[path]} == {}
