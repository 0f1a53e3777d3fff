"""Dashboard authorization, roles and CSRF protection."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from flask import Flask, abort, redirect, request

from flask_jobs import Access
from flask_jobs._internal.ids import new_id
from flask_jobs.errors import InvalidArgument
from tests.support.apps import Burst, InProcessShop

from .conftest import Browser


def requests_of(app: Flask) -> Iterator[tuple[str, str]]:
    """Yield a method and path for each dashboard route."""
    adapter = app.url_map.bind("localhost")
    for rule in app.url_map.iter_rules():
        if rule.endpoint.startswith("jobs_dashboard."):
            parts = {"filename": "dashboard.css"} | {name: new_id() for name in rule.arguments if name != "filename"}
            for method in rule.methods or ():
                yield method, adapter.build(rule.endpoint, {name: parts[name] for name in rule.arguments}, method)


@pytest.mark.parametrize("authorize", [None, lambda: None, lambda: False], ids=["none", "says None", "says False"])
def test_unauthorized_requests_get_403_without_touching_the_store(
    open_shop: Callable[..., InProcessShop], authorize: Any
) -> None:
    shop = open_shop()
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=authorize), url_prefix="/ops")
    store_accesses = []

    with shop.state.connections.diverted(lambda settings: store_accesses.append(settings)):  # type: ignore[func-returns-value]
        responses = {
            (method, path): shop.app.test_client().open(path, method=method) for method, path in requests_of(shop.app)
        }

    assert {response.status_code for response in responses.values()} == {403}
    assert {method for method, _ in responses} == {"GET", "HEAD", "OPTIONS", "POST"}
    assert not store_accesses


def test_actions_require_the_csrf_token(ops: InProcessShop, browser: Browser) -> None:
    failed = [job.envelope.id for job in ops.driver().failed()]
    browser.open()  # sets the cookie
    data = {"id": failed, "queue": "default", "name": "reports/weekly", "sure": "yes", "flask_jobs_token": "guessed"}

    posts = [path for method, path in requests_of(ops.app) if method == "POST"]
    pages = [browser.open(path, method="POST", data=data) for path in posts]

    assert {page.status for page in pages} == {403}
    assert len(ops.driver().failed()) == 2
    assert ops.driver().paused() == {}


def test_cross_site_form_submission_is_rejected(ops: InProcessShop, browser: Browser) -> None:
    address, fields = browser.open("queues").buttons["until resumed"]

    page = browser.open(address, method="POST", data=dict(fields), headers={"Sec-Fetch-Site": "cross-site"})

    assert page.status == 403
    assert ops.driver().paused() == {}


def test_bearer_token_replaces_the_csrf_token_but_basic_auth_does_not(ops: InProcessShop, browser: Browser) -> None:
    def pause(authorization: str) -> int:
        headers = {"Authorization": authorization, "Accept": "application/json"}
        return browser.open("queues/pause", method="POST", data={"queue": "mail"}, headers=headers).status

    assert pause("Basic YWRhOnNlY3JldA==") == 403
    assert pause("Bearer 1234") == 200
    assert ops.driver().paused() == {"mail": None}


@pytest.mark.parametrize(
    ("debug", "remote", "host", "headers", "status"),
    [
        (True, "127.0.0.1", "localhost:5000", {}, 200),
        (True, "::1", "[::1]:5000", {}, 200),
        (True, "::ffff:127.0.0.1", "127.0.0.1", {}, 200),
        (False, "127.0.0.1", "localhost", {}, 403),
        (True, "192.0.2.7", "localhost", {}, 403),
        (True, "", "localhost", {}, 403),
        (True, "127.0.0.1", "shop.example", {}, 403),
        (True, "127.0.0.1", "127.0.0.1.shop.example", {}, 403),
        (True, "127.0.0.1", "localhost", {"X-Forwarded-For": "192.0.2.7"}, 403),
        (True, "127.0.0.1", "localhost", {"Forwarded": "for=192.0.2.7"}, 403),
    ],
)
def test_default_access_is_limited_to_localhost_in_debug_mode(
    open_shop: Callable[..., InProcessShop], debug: bool, remote: str, host: str, headers: dict[str, str], status: int
) -> None:
    shop = open_shop()
    shop.app.debug = debug
    shop.app.register_blueprint(shop.jobs.dashboard(), url_prefix="/ops")

    response = shop.app.test_client().get(
        "/ops/", environ_overrides={"REMOTE_ADDR": remote, "HTTP_HOST": host}, headers=headers
    )

    assert response.status_code == status
    assert status == 200 or "jobs.dashboard(authorize=authorize)" in response.text


def test_response_from_authorize_is_returned_unchanged(ops: InProcessShop) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: redirect("/login", code=302)), url_prefix="/ops")

    response = ops.app.test_client().get("/ops/jobs")

    assert (response.status_code, response.headers["Location"]) == (302, "/login")
    assert "Content-Security-Policy" not in response.headers


def test_authorize_returning_true_is_an_error_and_grants_no_access(ops: InProcessShop) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: True), url_prefix="/ops")

    page = Browser(ops.app, "/ops/").open()

    assert page.status == 500
    assert "Return flask_jobs.Access" in page.text
    assert "default" not in page.text


def test_unknown_role_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="'view' or 'act', not 'admin'"):
        Access("ada", "admin")  # type: ignore[arg-type]


def test_view_role_cannot_see_arguments_or_perform_actions(
    ops: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("bo@shop", "view")), url_prefix="/ops")
    browser = Browser(ops.app, "/ops/")
    (failed, *_) = [job.envelope.id for job in ops.driver().failed()]

    page = browser.open(f"jobs/{failed}")
    document = browser.open(f"jobs/{failed}?json")
    rejected = browser.open("jobs/retry", method="POST", data={"id": failed})

    assert "word [hidden]" in page.text
    assert '"word": "[hidden]"' in document.html
    assert list(page.buttons) == ["Search"]
    assert (rejected.status, "requires the 'act' role" in rejected.text) == (403, True)
    assert "bo@shop was refused /ops/jobs/retry" in caplog.text


def test_actions_work_with_app_wide_csrf_protection(ops: InProcessShop, browser: Browser) -> None:
    @ops.app.before_request
    def protect() -> None:
        if request.method == "POST" and request.form.get("csrf_token") != "of the app":
            abort(400)

    ops.app.jinja_env.globals["csrf_token"] = lambda: "of the app"

    page = browser.press(browser.open("queues"), "until resumed")

    assert "Queue default is paused until it is resumed." in page.text


def test_pages_set_a_strict_csp_and_are_not_cached(browser: Browser, ops: InProcessShop) -> None:
    headers = ops.app.test_client().get("/ops/jobs").headers

    policy = headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'")
    assert "unsafe" not in policy
    assert "frame-ancestors 'none'" in policy
    assert headers["Cache-Control"] == "no-store"
    assert headers["Referrer-Policy"] == "same-origin"


def test_retrying_without_a_secret_key_reports_the_missing_setting(open_shop: Callable[..., InProcessShop]) -> None:
    shop = open_shop(SECRET_KEY=None, JOBS_SIGN=False)
    with shop.context():
        shop.jobs.dispatch(Burst("one"))
        shop.work()
        shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada", "act")))
        browser = Browser(shop.app, "/")
        page = browser.open("failures?by=job")

        response = browser.press(page, "Retry selected", selected=page.checkboxes)

    assert response.status == 403
    assert "the app has a SECRET_KEY" in response.text
