"""The dashboard in a real browser: the system's Chromium, driven by Playwright."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from flask import Flask
from playwright.sync_api import Browser, BrowserContext, Page, expect

from example_app import create_app
from example_app.demo import night
from example_app.extensions import db
from flask_jobs.cli.dashboard import private_app
from tests.support.browsers import find_chromium, running_chromium, served
from tests.support.processes import missing

KEY = "of the night"

# Tests click as soon as they can; a page that takes longer than this is broken.
_PATIENCE = 30_000
expect.set_options(timeout=_PATIENCE)


# Playwright runs an event loop in the thread of the tests, in which tests of other modules could start none.
@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    program = find_chromium()
    if program is None:
        missing("Chromium", "There is no Chromium. Debian has it: apt-get install chromium")
    with running_chromium(program) as browser:
        yield browser


@pytest.fixture(scope="session")
def one_night(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a shop after a bad night. Each test works with a copy."""
    folder = tmp_path_factory.mktemp("night")
    # The night ends with a write an hour in the future, whose periodic cleanup may delete whatever expires by then.
    connections = {"database": {"keep_finished": 86_400}}
    app = create_app({"SHOP_FOLDER": str(folder), "JOBS_CONNECTIONS": connections})
    night.play(app, minutes=24)
    with app.app_context():
        db.engine.dispose()
    return folder


@dataclass(frozen=True)
class Site:
    """A running dashboard of the shop. `address` opens it."""

    app: Flask
    address: str

    @property
    def driver(self) -> Any:
        return self.app.extensions["flask_jobs"].connections.driver(None)

    def work(self) -> None:
        """Let a worker run what is due."""
        night.work(self.app)


@pytest.fixture
def shop(one_night: Path, tmp_path: Path) -> Iterator[Flask]:
    """The shop in the morning."""
    shutil.copytree(one_night, tmp_path / "shop")
    app = create_app({"SHOP_FOLDER": str(tmp_path / "shop")})
    yield app
    with app.app_context():
        app.extensions["flask_jobs"].connections.close()
        db.engine.dispose()


@pytest.fixture
def site(shop: Flask) -> Iterator[Site]:
    """What `flask jobs dashboard` serves for the shop."""
    with served(private_app(shop.extensions["flask_jobs"], KEY)) as address:
        yield Site(shop, f"{address}/?key={KEY}")


Open = Callable[..., Page]


@pytest.fixture
def open_page(chromium: Browser) -> Iterator[Open]:
    """Opens an address in a browser of its own. No page may report an error or break the policy for contents."""
    contexts: list[BrowserContext] = []
    complaints: list[str] = []

    def open_(address: str, **options: Any) -> Page:
        contexts.append(chromium.new_context(**{"viewport": {"width": 1280, "height": 800}, **options}))
        contexts[-1].set_default_timeout(_PATIENCE)
        page = contexts[-1].new_page()
        page.on("console", lambda message: complaints.append(message.text) if message.type == "error" else None)
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.goto(address)
        return page

    yield open_
    for context in contexts:
        context.close()
    assert complaints == []
