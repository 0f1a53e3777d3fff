from __future__ import annotations

from collections.abc import Callable, Iterator
from html.parser import HTMLParser
from typing import Any
from urllib.parse import urljoin, urlsplit

import pytest
from werkzeug.test import Client, TestResponse

from flask_jobs import Access
from tests.support.apps import Burst, InProcessShop, Note


class Page(HTMLParser):
    """A parsed page: its text, links, forms and buttons."""

    def __init__(self, address: str, response: TestResponse) -> None:
        super().__init__()
        self.address, self.status, self.html = address, response.status_code, response.text
        self.links: list[str] = []
        self.buttons: dict[str, tuple[str, list[tuple[str, str]]]] = {}
        self.forms: dict[str, tuple[str, list[tuple[str, str]]]] = {}
        self.checkboxes: list[tuple[str, str]] = []
        self._action, self._fields, self._is_inert = "", list[tuple[str, str]](), False
        self._button: tuple[str, list[tuple[str, str]]] | None = None
        self._textarea: tuple[str, str] | None = None
        self._words: list[str] = []
        if response.mimetype == "text/html":
            self.feed(self.html)
        self.text = " ".join(" ".join(self._words).split())

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        attrs = {name: value or "" for name, value in attributes}
        if attrs.get("rel") == "nofollow" or attrs.get("type") == "button" or attrs.get("href", "").startswith("#"):
            return  # links to the same page, or needs JavaScript
        if attrs.get("method") == "dialog":
            self._is_inert = True
        elif tag in ("a", "link", "script"):
            self.links.append(urljoin(self.address, attrs.get("href") or attrs["src"]))
        elif tag == "form":
            self._action, self._fields, self._is_inert = attrs["action"], [], False
            address = urljoin(self.address, self._action)
            self.forms["/".join(address.partition("?")[0].split("/")[-2:])] = address, self._fields
        elif tag == "input" and attrs.get("type") == "checkbox":
            self.checkboxes.append((attrs["name"], attrs["value"]))
        elif tag == "textarea":
            self._textarea = attrs["name"], ""
        elif tag == "input":
            self._fields.append((attrs["name"], attrs.get("value", "")))
        elif tag == "button" and not self._is_inert:
            button_fields = [(attrs["name"], attrs["value"])] if "name" in attrs else []
            self._button = urljoin(self.address, attrs.get("formaction", self._action)), [*self._fields, *button_fields]

    def handle_endtag(self, tag: str) -> None:
        if tag == "button":
            self._button = None
        elif tag == "textarea" and self._textarea is not None:
            name, text = self._textarea
            self._fields.append((name, text.removeprefix("\n").replace("\n", "\r\n")))
            self._textarea = None

    def handle_data(self, data: str) -> None:
        self._words.append(data)
        if self._textarea is not None:
            self._textarea = self._textarea[0], self._textarea[1] + data
        if self._button is not None:
            self.buttons.setdefault(data.strip(), self._button)


class Browser:
    """Browses a WSGI app like a browser with JavaScript disabled."""

    def __init__(self, app: Any, start: str) -> None:
        self._client = Client(app)
        self.start = f"http://localhost{start}"

    def open(self, address: str = "", **options: Any) -> Page:
        """Open a URL, relative to the start page, and follow redirects."""
        address = urljoin(self.start, address)
        parts = urlsplit(address)
        response = self._client.open(
            f"{parts.path}?{parts.query}",
            base_url="http://localhost",
            environ_overrides={"REMOTE_ADDR": "127.0.0.1"},
            buffered=True,
            **options,
        )
        if response.status_code == 303:
            return self.open(urljoin(address, response.headers["Location"]))
        return Page(address, response)

    def press(self, page: Page, button: str, *, selected: list[tuple[str, str]] | None = None) -> Page:
        """Submit a form by its button, with the given checkboxes selected."""
        address, fields = page.buttons[button]
        data: dict[str, list[str]] = {}
        for name, value in [*fields, *(selected or [])]:
            data.setdefault(name, []).append(value)
        return self.open(address, method="POST", data=data)


@pytest.fixture
def ops(open_shop: Callable[..., InProcessShop], travel: object) -> Iterator[InProcessShop]:
    """A shop with a job in each state, two failed jobs and a batch, inside an app context."""
    shop = open_shop(JOBS_CONNECTIONS={"database": {"clock": "local"}})
    shop.jobs.schedule("0 7 * * mon", job=Note("weekly"), name="reports/weekly")
    with shop.context():
        for word in ("one", "two"):
            shop.jobs.dispatch(Burst(word))
        shop.work()
        shop.jobs.dispatch(Note("now"))
        shop.jobs.dispatch(Note("later"), delay=500)
        shop.jobs.chain([Note("first"), Note("second")])
        shop.jobs.batch([Note("member"), Note("member")], name="letters", finally_=Note("end"))
        yield shop


@pytest.fixture
def browser(ops: InProcessShop) -> Browser:
    """A browser signed in with the `act` role."""
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("ada@shop", "act")), url_prefix="/ops")
    return Browser(ops.app, "/ops/")


@pytest.fixture(autouse=True)
def _no_search_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let searches reach their row limits, even on a busy machine."""
    monkeypatch.setattr("flask_jobs.dashboard.search_views._SECONDS", 60)
    monkeypatch.setattr("flask_jobs.dashboard.timeline._SECONDS", 60)
    monkeypatch.setattr("flask_jobs.operations.jobs.browsing._SEARCH_SECONDS", 60)
