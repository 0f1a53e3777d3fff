"""The app's own tests. The file name keeps the project's test run from collecting it."""

import pytest
from app import Order, SendInvoice, create_app, db, jobs
from flask import abort, redirect


@pytest.fixture
def app():
    app = create_app()
    with app.app_context():
        db.create_all()
        yield app


def test_an_order_dispatches_its_invoice(app, jobs_fake):
    app.test_client().post("/orders", data={"email": "ada@example.com"})

    jobs_fake.assert_pushed_once(SendInvoice, lambda job: job.order.email == "ada@example.com")


def test_unknown_urls_and_orders_are_not_found(app):
    assert [app.test_client().get(path).status_code for path in ("/unknown", "/orders/0")] == [404, 404]


def test_an_aborted_request_reaches_its_error_handler_and_dispatches_nothing(app, jobs_fake):
    app.register_error_handler(403, lambda error: redirect("/login"))

    @app.post("/forbidden")
    def forbidden():
        order = Order(email="ada@example.com")
        db.session.add(order)
        db.session.flush()
        jobs.dispatch(SendInvoice(order))
        abort(403)

    response = app.test_client().post("/forbidden")
    db.session.remove()

    assert response.location == "/login"
    jobs_fake.assert_nothing_pushed()
