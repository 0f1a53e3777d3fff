"""The export of all orders."""

from __future__ import annotations

from pathlib import Path

import pytest
from flask import Flask
from flask.testing import FlaskClient

from example_app.demo.shopping import add_past_orders
from example_app.extensions import jobs
from example_app.shop import clean_up
from example_app.shop.exports import export_orders
from flask_jobs.testing import FakeQueue


@pytest.mark.parametrize("crash_at", ["create file", "orders"])
def test_an_interrupted_export_lists_each_order_once(app: Flask, tmp_path: Path, crash_at: str) -> None:
    add_past_orders(tmp_path, 450)

    with app.app_context():
        result = jobs.run(export_orders(), resume=True, crash_at=crash_at)

    _, *lines = (tmp_path / "exports" / str(result.value)).read_text().splitlines()
    assert [int(line.split(",")[0]) for line in lines] == list(range(1, 451))


def test_an_export_can_be_downloaded_once_it_is_done(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    page = client.post("/exports").location
    assert client.get(f"{page}/orders.csv").status_code == 404

    jobs_fake.drain(raise_errors=True)

    with client.get(f"{page}/orders.csv") as download:
        assert download.get_data(as_text=True).startswith("order,")


def test_a_waiting_export_can_be_cancelled(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    page = client.post("/exports").location

    assert "was cancelled" in client.post(f"{page}/cancel", follow_redirects=True).text
    assert jobs_fake.drain(raise_errors=True) == []


def test_the_cancel_button_cancels_only_exports(app: Flask, client: FlaskClient, jobs_fake: FakeQueue) -> None:
    with app.app_context():
        other = jobs.dispatch(clean_up())

    assert client.post(f"/exports/{other.id}/cancel").status_code == 404
