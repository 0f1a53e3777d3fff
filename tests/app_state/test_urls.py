"""JOBS_BASE_URL applies to the request contexts that jobs create, and to no others."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from flask import request, session, url_for

from tests.support.apps import InProcessShop

Open = Callable[..., InProcessShop]

BASE_URL = "https://shop.example/eu"


def call_in_job(shop: InProcessShop, function: Callable[[], object]) -> object:
    results: list[object] = []
    task = shop.jobs.task("call")(lambda: results.append(function()))
    with shop.context():
        shop.jobs.run(task()).assert_done()
    return results[0]


@pytest.mark.parametrize("server_name", [None, "internal"])
def test_request_context_uses_the_base_url_only_in_a_job(open_shop: Open, server_name: str | None) -> None:
    shop = open_shop(JOBS_BASE_URL=BASE_URL, SERVER_NAME=server_name)
    shop.app.add_url_rule("/cart", "cart")

    def link() -> str:
        with shop.app.test_request_context("/cart?page=2"):
            return url_for(request.endpoint, page=request.args["page"], _external=True)

    assert call_in_job(shop, link) == f"{BASE_URL}/cart?page=2"
    assert link() == f"http://{server_name or 'localhost'}/cart?page=2"


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [
        (("http://eu.localhost/",), {}),
        (("/", "http://eu.localhost"), {}),
        ((), {"base_url": "http://eu.localhost"}),
        ((), {"subdomain": "eu"}),
    ],
)
def test_explicit_address_takes_precedence(open_shop: Open, args: Any, kwargs: Any) -> None:
    shop = open_shop(JOBS_BASE_URL=BASE_URL)

    url = call_in_job(shop, lambda: shop.app.test_request_context(*args, **kwargs).request.url)

    assert url == "http://eu.localhost/"


def test_test_client_is_unaffected_even_in_a_job(open_shop: Open) -> None:
    shop = open_shop(JOBS_BASE_URL=BASE_URL)
    shop.app.add_url_rule("/me", "me", lambda: f"{session['user']} {url_for('me', _external=True)}")

    def visit() -> str:
        client = shop.app.test_client()
        with client.session_transaction() as stored:
            stored["user"] = "ada"
        return client.get("/me").text

    assert call_in_job(shop, visit) == visit() == "ada http://localhost/me"


def test_url_error_names_the_setting(jobs_shop: InProcessShop, caplog: pytest.LogCaptureFixture) -> None:
    task = jobs_shop.jobs.task("link", max_attempts=1, failed=lambda error: url_for("cart"))(lambda: url_for("cart"))
    jobs_shop.jobs.dispatch(task())

    jobs_shop.work()

    assert caplog.text.count("set JOBS_BASE_URL") == 2
