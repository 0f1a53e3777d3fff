"""Placing orders: `jobs_fake` records what the routes dispatch, and no job runs until the test drains it."""

from __future__ import annotations

import datetime as dt
from typing import Any

import pytest
import sqlalchemy as sa
from flask import Flask
from flask.testing import FlaskClient

from example_app.extensions import db
from example_app.models import Order, now
from example_app.shop import AskForReview, ChargeOrder, SendInvoice, ShipOrder, daily_sales
from flask_jobs.testing import FakeQueue

ADA = {"name": "Ada Holm", "email": "ada@mail.example", "country": "SE", "quantities": {"tea": 2}}
FORM = {"name": "Ada Holm", "email": "ada@mail.example", "country": "se", "quantity-tea": "2"}


def test_an_order_is_charged_then_invoiced_then_shipped(app: Flask, client: FlaskClient, jobs_fake: FakeQueue) -> None:
    response = client.post("/orders", json=ADA)

    assert response.status_code == 201
    with app.app_context():
        order = db.session.scalars(sa.select(Order)).one()
        assert order.customer.name == "Ada Holm"
        jobs_fake.assert_chained([ChargeOrder(order), SendInvoice(order), ShipOrder(order)])
        jobs_fake.assert_pushed_once(ChargeOrder)  # each later link is pushed when the previous one succeeds
        jobs_fake.assert_count(1)


def test_the_chain_is_pushed_after_the_order_is_committed(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/orders", json=ADA)

    jobs_fake.assert_pushed_after_commit(ChargeOrder)


def test_an_order_that_cannot_be_stored_dispatches_nothing(
    app: Flask, client: FlaskClient, jobs_fake: FakeQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.testing = False  # the customer gets an error page

    def raise_disk_full(**kwargs: Any) -> None:
        raise sa.exc.OperationalError("COMMIT", {}, Exception("database or disk is full"))

    with app.app_context():
        sa.event.listen(db.engine, "commit", raise_disk_full, named=True)
    response = client.post("/orders", json=ADA)

    assert response.status_code == 500
    jobs_fake.assert_nothing_pushed()


def test_the_form_redirects_to_the_order_page(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    response = client.post("/orders", data=FORM, follow_redirects=True)

    assert "Order 1" in response.text
    assert "waiting for a worker" in response.text
    jobs_fake.assert_pushed_once("billing.charge-order")


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"name": " "}, "name"),
        ({"name": "Ada\nBcc: all@mail.example"}, "name"),
        ({"email": "ada"}, "email"),
        ({"email": None}, "email"),
        ({"country": "Sweden"}, "country"),
        ({"card": "gold"}, "card"),
        ({"card": None}, "card"),
        ({"method": "cash"}, "method"),
        ({"quantities": {}}, "lines"),
        ({"quantities": {"tea": 0}}, "lines"),
        ({"quantities": {"tea": -1}}, "lines"),
        ({"quantities": {"tea": 10**9}}, "lines"),
        ({"quantities": {"tea": "many"}}, "lines"),
        ({"quantities": {"gold": 1}}, "lines"),
        ({"quantities": ["tea"]}, "lines"),
    ],
)
def test_an_invalid_order_is_rejected(
    app: Flask, client: FlaskClient, jobs_fake: FakeQueue, change: dict[str, Any], problem: str
) -> None:
    response = client.post("/orders", json=ADA | change)

    assert response.status_code == 400
    assert response.json is not None
    assert list(response.json["problems"]) == [problem]
    jobs_fake.assert_nothing_pushed()
    with app.app_context():
        assert db.session.scalars(sa.select(Order)).all() == []


def test_the_form_shows_errors_and_keeps_the_input(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    response = client.post("/orders", data=FORM | {"email": "ada"})

    assert response.status_code == 400
    assert "Enter a valid email address." in response.text
    assert 'value="Ada Holm"' in response.text


def test_the_order_list_shows_statuses_and_invoices(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/orders", json=ADA)
    jobs_fake.drain(raise_errors=True)
    client.post("/orders", json=ADA | {"name": "Bo <b>Kern</b>", "email": "bo@mail.example", "country": "DR"})
    jobs_fake.drain(travel=True, limit=20)
    client.post("/orders", json=ADA)

    page = client.get("/").text

    assert "INV-00001" in page
    assert "needs manual review" in page
    assert "waiting for a worker" in page
    assert "Bo &lt;b&gt;Kern&lt;/b&gt;" in page


def test_a_review_request_is_dispatched_with_a_delay_of_two_weeks(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/orders", json=ADA)
    jobs_fake.assert_not_pushed(AskForReview)

    jobs_fake.drain(raise_errors=True)

    jobs_fake.assert_pushed_in(AskForReview, dt.timedelta(days=14).total_seconds())
    jobs_fake.assert_pushed_on("low", AskForReview)


def test_the_report_route_dispatches_a_task(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/reports")

    jobs_fake.assert_pushed(daily_sales(now().date()))


def test_a_report_requested_twice_is_pushed_once(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    first = client.post("/reports", follow_redirects=True)
    second = client.post("/reports", follow_redirects=True)

    jobs_fake.assert_pushed_once(daily_sales)
    jobs_fake.assert_duplicate(daily_sales(now().date()))
    (pushed,) = jobs_fake.pushed()
    assert f"A worker will write the report (job {pushed.id})." in first.text
    assert f"The report is already on its way (job {pushed.id})." in second.text


def test_a_finished_report_can_be_requested_again(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/reports")
    jobs_fake.drain(raise_errors=True)

    client.post("/reports")

    jobs_fake.assert_pushed_times(daily_sales, 2)
