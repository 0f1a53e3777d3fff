"""Payment by bank transfer: `drain()` runs the job until it waits, and `drain(travel=True)` until it times out.

`resume=True` also replays the job, and fails the test if it takes another path or repeats a commit or dispatch.
"""

from __future__ import annotations

import datetime as dt
import re
from pathlib import Path
from typing import Any

import pytest
from flask.testing import FlaskClient
from werkzeug.test import TestResponse

from example_app.demo.shopping import charges, mails
from example_app.extensions import db
from example_app.models import Order
from example_app.shop import AwaitTransfer, SendInvoice, transfers
from flask_jobs import ModelNotFound
from flask_jobs.testing import FakeQueue

ADA = {"name": "Ada Holm", "email": "ada@mail.example", "country": "SE", "quantities": {"tea": 2}}
BY_TRANSFER = ADA | {"method": "transfer"}
TRANSFER = {"id": "TRF-1", "order": 1, "cents": 2225}


@pytest.fixture(autouse=True)
def short_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """`drain(travel=True)` runs every check until the deadline, and three hours show the same as three days."""
    monkeypatch.setattr(transfers, "PAY_WITHIN", dt.timedelta(hours=3))


@pytest.fixture
def waiting(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    """Order 1, whose job is waiting for the transfer."""
    client.post("/orders", json=BY_TRANSFER)
    jobs_fake.drain(resume=True)


def webhook(client: FlaskClient, token: str = "dev", **changes: object) -> TestResponse:
    return client.post("/webhooks/bank", json=TRANSFER | changes, headers={"Authorization": f"Bearer {token}"})


def state(client: FlaskClient) -> tuple[str, str | None]:
    order = client.get("/orders/1", headers={"Accept": "application/json"}).get_json()
    return order["status"], order["payment"]


@pytest.mark.usefixtures("waiting")
def test_the_webhook_resumes_the_job_and_the_order_is_shipped(
    client: FlaskClient, jobs_fake: FakeQueue, tmp_path: Path
) -> None:
    assert state(client) == ("unpaid", None)

    response = webhook(client)
    jobs_fake.drain(resume=True)

    assert response.json == {"accepted": True}
    assert state(client) == ("shipped", "TRF-1")
    assert charges(tmp_path) == []


@pytest.mark.usefixtures("waiting")
def test_an_unpaid_order_is_cancelled(client: FlaskClient, jobs_fake: FakeQueue, tmp_path: Path) -> None:
    jobs_fake.drain(travel=True, resume=True)[-1].assert_done()

    assert state(client) == ("cancelled", None)
    assert mails(tmp_path, "transfer") == ["ada@mail.example"]
    assert "waiting for" not in client.get("/orders/1").text
    jobs_fake.assert_not_pushed(SendInvoice)


@pytest.mark.usefixtures("waiting")
def test_a_duplicate_webhook_changes_nothing(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    responses = [webhook(client), webhook(client)]
    jobs_fake.drain(resume=True)
    responses.append(webhook(client))
    jobs_fake.drain(resume=True)

    assert [response.json for response in responses] == [{"accepted": True}] * 3
    assert state(client) == ("shipped", "TRF-1")
    jobs_fake.assert_pushed_once(SendInvoice)


@pytest.mark.usefixtures("waiting")
@pytest.mark.parametrize("token", ["", "wrong", "dév"])
def test_a_webhook_with_a_bad_token_is_rejected(client: FlaskClient, token: str) -> None:
    assert webhook(client, token).status_code == 401
    assert state(client) == ("unpaid", None)


@pytest.mark.usefixtures("waiting")
@pytest.mark.parametrize(
    ("changes", "code"), [({"id": None}, 400), ({"id": "x" * 41}, 400), ({"cents": "all"}, 400), ({"order": 2}, 404)]
)
def test_an_invalid_webhook_is_rejected(client: FlaskClient, changes: dict[str, Any], code: int) -> None:
    assert webhook(client, **changes).status_code == code
    assert state(client) == ("unpaid", None)


@pytest.mark.usefixtures("waiting")
def test_a_transfer_of_the_wrong_amount_is_not_accepted(client: FlaskClient) -> None:
    assert webhook(client, cents=1).json == {"accepted": False}
    assert state(client) == ("unpaid", None)


@pytest.mark.usefixtures("waiting")
def test_a_transfer_after_the_cancellation_is_logged_for_a_refund(
    client: FlaskClient, jobs_fake: FakeQueue, caplog: pytest.LogCaptureFixture
) -> None:
    jobs_fake.drain(travel=True, resume=True)

    response = webhook(client)

    assert (response.status_code, response.json) == (200, {"accepted": False})
    assert "Refund transfer 'TRF-1'" in caplog.text
    assert state(client) == ("cancelled", None)
    assert jobs_fake.drain(resume=True) == []


@pytest.mark.usefixtures("waiting")
def test_a_payment_just_before_the_cancellation_is_fulfilled(
    client: FlaskClient, jobs_fake: FakeQueue, monkeypatch: pytest.MonkeyPatch
) -> None:
    update = transfers.update_if_unpaid

    def pay_first(order: Order, **values: Any) -> None:
        monkeypatch.setattr(transfers, "update_if_unpaid", update)
        with client.application.app_context():  # a separate session, as in the web process
            webhook(client)
        update(order, **values)

    monkeypatch.setattr(transfers, "update_if_unpaid", pay_first)
    jobs_fake.drain(travel=True, resume=True)

    assert state(client) == ("shipped", "TRF-1")


def test_an_order_that_cannot_be_invoiced_is_put_on_hold(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/orders", json=BY_TRANSFER | {"country": "DR"})

    jobs_fake.drain(travel=True, resume=True)

    assert state(client) == ("on hold", None)


def test_the_form_offers_a_bank_transfer(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    form = {"name": "Ada Holm", "email": "ada@mail.example", "country": "SE", "quantity-tea": "2", "method": "transfer"}

    assert 'value="transfer"' in client.get("/orders/new").text
    assert "waiting for the transfer" in client.post("/orders", data=form, follow_redirects=True).text
    jobs_fake.assert_pushed_once(AwaitTransfer)


def test_a_job_does_not_adopt_the_order_that_follows_a_deleted_one(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    client.post("/orders", json=BY_TRANSFER)
    with client.application.app_context():
        db.session.delete(db.session.get_one(Order, 1))
        db.session.commit()
    client.post("/orders", json=BY_TRANSFER)

    jobs_fake.drain(resume=True)[0].assert_failed_with(ModelNotFound)


def listed_jobs(client: FlaskClient, order_id: int) -> dict[str, str]:
    return dict(re.findall(r'<th scope="row">(.+)</th>\s+<td>(\w+)</td>', client.get(f"/orders/{order_id}").text))


@pytest.mark.usefixtures("waiting")
def test_cancelling_an_order_cancels_only_its_own_jobs(client: FlaskClient) -> None:
    client.post("/orders", json=BY_TRANSFER)

    client.post("/orders/1/cancel")

    assert state(client) == ("cancelled", None)
    assert listed_jobs(client, 1)["billing.await-transfer"] == "cancelled"
    assert "waiting" not in listed_jobs(client, 1).values()
    assert listed_jobs(client, 2)["billing.await-transfer"] == "waiting"


@pytest.mark.usefixtures("waiting")
def test_a_paid_order_cannot_be_cancelled(client: FlaskClient, jobs_fake: FakeQueue) -> None:
    webhook(client)

    response = client.post("/orders/1/cancel")
    jobs_fake.drain()

    assert response.status_code == 409
    assert listed_jobs(client, 1)["warehouse.ship-order"] == "succeeded"
