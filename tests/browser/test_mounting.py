"""Mounting the dashboard under URL prefixes, twice, and in an app with its own CSRF protection."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from flask import Flask, Response, abort, request, session
from playwright.sync_api import expect
from werkzeug.exceptions import NotFound
from werkzeug.middleware.dispatcher import DispatcherMiddleware

from example_app import create_app
from example_app.extensions import db, jobs
from flask_jobs import Access
from tests.support.browsers import served

from .conftest import Open


def protect(app: Flask) -> None:
    """Add app-wide CSRF protection and security headers, as extensions do."""
    app.jinja_env.globals["csrf_token"] = lambda: session.setdefault("token", "of this session")

    @app.before_request
    def check_token() -> None:
        if request.method == "POST" and request.form.get("csrf_token") != session.get("token", "none"):
            abort(400)

    @app.after_request
    def add_policy(response: Response) -> Response:
        response.headers.setdefault("Content-Security-Policy", "default-src 'self'")
        return response


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    """The URL of an app that is served under /intranet and has two dashboards."""
    app = create_app({"SHOP_FOLDER": str(tmp_path)})
    protect(app)
    for name in ("first", "second"):
        dashboard = jobs.dashboard(authorize=lambda: Access("ada@shop.example", "act"))
        app.register_blueprint(dashboard, url_prefix=f"/{name}", name=name)
    with served(DispatcherMiddleware(NotFound(), {"/intranet": app})) as server:
        yield f"{server}/intranet"
    with app.app_context():
        app.extensions["flask_jobs"].connections.close()
        db.engine.dispose()


def test_two_dashboards_work_under_prefixes_in_a_csrf_protected_app(address: str, open_page: Open) -> None:
    page = open_page(f"{address}/first/")

    for name in ("first", "second"):
        page.goto(f"{address}/{name}/")
        page.get_by_role("link", name="Queues", exact=True).click()
        page.get_by_text("Pause default").click()
        page.get_by_role("button", name="for an hour").click()
        expect(page.get_by_role("status")).to_have_text("Queue default is paused for 60 min.")
        page.get_by_role("button", name="Resume default").click()
        expect(page.get_by_role("status")).to_have_text("Queue default resumed.")
        assert page.url == f"{address}/{name}/queues"
