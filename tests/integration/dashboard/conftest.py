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
    """What a person can do on a page: links to follow, forms with buttons to press."""

    def __init__(self, address: str, answer: TestResponse) -> None:
        super().__init__()
        self.address, self.status, self.html = address, answer.status_code, answer.text
        self.links: list[str] = []
        self.buttons: dict[str, tuple[str, list[tuple[str, str]]]] = {}
        self.forms: dict[str, tuple[str, list[tuple[str, str]]]] = {}
        self.boxes: list[tuple[str, str]] = []
        self._action, self._fields, self._is_inert = "", list[tuple[str, str]](), False
        self._button: tuple[str, list[tuple[str, str]]] | None = None
        self._written: tuple[str, str] | None = None
        self._words: list[str] = []
        if answer.mimetype == "text/html":
            self.feed(self.html)
        self.text = " ".join(" ".join(self._words).split())

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        given = {name: value or "" for name, value in attributes}
        if given.get("rel") == "nofollow" or given.get("type") == "button" or given.get("href", "").startswith("#"):
            return  # leads to the same page, or needs a script
        if given.get("method") == "dialog":
            self._is_inert = True
        elif tag in ("a", "link", "script"):
            self.links.append(urljoin(self.address, given.get("href") or given["src"]))
        elif tag == "form":
            self._action, self._fields, self._is_inert = given["action"], [], False
            address = urljoin(self.address, self._action)
            self.forms["/".join(address.partition("?")[0].split("/")[-2:])] = address, self._fields
        elif tag == "input" and given.get("type") == "checkbox":
            self.boxes.append((given["name"], given["value"]))
        elif tag == "textarea":
            self._written = given["name"], ""
        elif tag == "input":
            self._fields.append((given["name"], given.get("value", "")))
        elif tag == "button" and not self._is_inert:
            own = [(given["name"], given["value"])] if "name" in given else []
            self._button = urljoin(self.address, given.get("formaction", self._action)), [*self._fields, *own]

    def handle_endtag(self, tag: str) -> None:
        if tag == "button":
            self._button = None
        elif tag == "textarea" and self._written is not None:
            name, text = self._written
            self._fields.append((name, text.removeprefix("\n").replace("\n", "\r\n")))
            self._written = None

    def handle_data(self, data: str) -> None:
        self._words.append(data)
        if self._written is not None:
            self._written = self._written[0], self._written[1] + data
        if self._button is not None:
            self.buttons.setdefault(data.strip(), self._button)


class Browser:
    """Opens the pages of a WSGI app as a browser without scripts does."""

    def __init__(self, app: Any, start: str) -> None:
        self._client = Client(app)
        self.start = f"http://localhost{start}"

    def open(self, address: str = "", **given: Any) -> Page:
        """Open an address, relative to the first page, and follow redirects."""
        address = urljoin(self.start, address)
        parts = urlsplit(address)
        answer = self._client.open(
            f"{parts.path}?{parts.query}",
            base_url="http://localhost",
            environ_overrides={"REMOTE_ADDR": "127.0.0.1"},
            buffered=True,
            **given,
        )
        if answer.status_code == 303:
            return self.open(urljoin(address, answer.headers["Location"]))
        return Page(address, answer)

    def press(self, page: Page, button: str, *, ticked: list[tuple[str, str]] | None = None) -> Page:
        """Press a button of a form, with these boxes ticked."""
        address, fields = page.buttons[button]
        data: dict[str, list[str]] = {}
        for name, value in [*fields, *(ticked or [])]:
            data.setdefault(name, []).append(value)
        return self.open(address, method="POST", data=data)


@pytest.fixture
def ops(open_shop: Callable[..., InProcessShop]) -> Iterator[InProcessShop]:
    """A shop with a job in each state, two failed ones and a batch, within an app context."""
    shop = open_shop()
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
    """The browser of a person who may do everything."""
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("ada@shop", "act")), url_prefix="/ops")
    return Browser(ops.app, "/ops/")
