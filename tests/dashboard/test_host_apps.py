"""The dashboard inside apps with common settings and extensions."""

from __future__ import annotations

import uuid

import pytest
from flask_wtf import CSRFProtect

from flask_jobs import Access
from tests.support.apps import InProcessShop

from .conftest import Browser


def mount(shop: InProcessShop, who: object = "ada", back_url: str | None = None) -> Browser:
    dashboard = shop.jobs.dashboard(authorize=lambda: Access(who, "act"), back_url=back_url)
    shop.app.register_blueprint(dashboard, url_prefix="/ops")
    return Browser(shop.app, "/ops/")


def test_links_work_without_strict_slashes(jobs_shop: InProcessShop) -> None:
    jobs_shop.app.url_map.strict_slashes = False
    browser = mount(jobs_shop, back_url="/admin")

    for address in ("/ops", "/ops/", "/ops/queues/"):
        assert {"http://localhost/ops/workers", "http://localhost/admin"} <= set(browser.open(address).links)


def test_unexpected_query_parameters_are_ignored(browser: Browser) -> None:
    query = "endpoint=x&_method=PUT&_external=1&_scheme=x&_anchor=x&queue=x&self=x"

    assert {browser.open(f"{path}?{query}").status for path in ("", "jobs", "queues/default", "retries")} == {200}


@pytest.mark.parametrize(("who", "logged"), [(7, "7"), (uuid.UUID(int=7), str(uuid.UUID(int=7))), (None, "unknown")])
def test_any_user_id_is_logged_as_text(jobs_shop: InProcessShop, who: object, logged: str) -> None:
    browser = mount(jobs_shop, who)

    browser.press(browser.open("queues"), "until resumed")

    assert f"pause queue default {logged}" in browser.open("log").text


def test_flask_wtf_allows_old_tabs_and_bearer_tokens_but_rejects_forged_requests(jobs_shop: InProcessShop) -> None:
    app, browser = jobs_shop.app, mount(jobs_shop)
    app.config["WTF_CSRF_TIME_LIMIT"] = -1
    CSRFProtect(app)
    app.add_url_rule("/buy", "buy", lambda: "bought", methods=["POST"])
    client, form = app.test_client(), {"queue": "mail"}

    assert client.post("/ops/queues/pause?json", data=form, headers={"Authorization": "Bearer x"}).status_code == 200
    assert "Queue default is paused" in browser.press(browser.open("queues"), "until resumed").text
    assert client.post("/ops/queues/pause", data=form).status_code == 403
    assert client.post("/buy").status_code == 400
