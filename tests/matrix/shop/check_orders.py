"""The app's own test. The file name keeps the project's test run from collecting it."""

import pytest
from app import SendInvoice, create_app, db


@pytest.fixture
def app():
    app = create_app()
    with app.app_context():
        db.create_all()
        yield app


def test_an_order_dispatches_its_invoice(app, jobs_fake):
    app.test_client().post("/orders", data={"email": "ada@example.com"})

    jobs_fake.assert_pushed_once(SendInvoice, lambda job: job.order.email == "ada@example.com")
