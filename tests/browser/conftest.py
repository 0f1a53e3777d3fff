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
from flask_jobs import clock
from flask_jobs.cli.dashboard import private_app
from tests.support.browsers import find_chromium, running_chromium, served
from tests.support.processes import missing

KEY = "of the night"

# In milliseconds. Tests click as soon as they can, and a page that takes longer than this is broken.
_TIMEOUT = 30_000
expect.set_options(timeout=_TIMEOUT)


# Module scope: Playwright runs an event loop in the test thread, which keeps other modules from starting one.
@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    program = find_chromium()
    if program is None:
        missing("Chromium", "There is no Chromium. Debian has it: apt-get install chromium")
    with running_chromium(program) as browser:
        yield browser


@pytest.fixture(scope="session")
def outage_folder(tmp_path_factory: pytest.TempPathFactory) -> Callable[[], Path]:
    """Returns the folder of a shop after a recent overnight outage. Each test works on a copy."""
    # A failure spike covers the last ten minutes, so it would end during a long test run.
    return clock.cached_for(lambda: simulate_outage(tmp_path_factory.mktemp("night")), every=120)


def simulate_outage(folder: Path) -> Path:
    # The simulation ends with a write an hour in the future, whose cleanup may delete anything that expires by then.
    connections = {"database": {"keep_finished": 86_400}}
    app = create_app({"SHOP_FOLDER": str(folder), "JOBS_CONNECTIONS": connections})
    night.play(app, minutes=24)
    with app.app_context():
        db.engine.dispose()
    return folder


@dataclass(frozen=True)
class Site:
    """A running dashboard for the shop, at the URL `address`."""

    app: Flask
    address: str

    @property
    def driver(self) -> Any:
        return self.app.extensions["flask_jobs"].connections.driver(None)

    def work(self) -> None:
        """Run the jobs that are due."""
        night.work(self.app)


@pytest.fixture
def shop(outage_folder: Callable[[], Path], tmp_path: Path) -> Iterator[Flask]:
    """A copy of the shop after the overnight outage."""
    shutil.copytree(outage_folder(), tmp_path / "shop")
    app = create_app({"SHOP_FOLDER": str(tmp_path / "shop")})
    yield app
    with app.app_context():
        app.extensions["flask_jobs"].connections.close()
        db.engine.dispose()


@pytest.fixture
def site(shop: Flask) -> Iterator[Site]:
    """The standalone dashboard, as `flask jobs dashboard` serves it."""
    with served(private_app(shop.extensions["flask_jobs"], KEY)) as address:
        yield Site(shop, f"{address}/?key={KEY}")


Open = Callable[..., Page]


@pytest.fixture
def open_page(chromium: Browser) -> Iterator[Open]:
    """Opens a URL in a fresh browser context. Fails the test on any page error or Content Security Policy violation."""
    contexts: list[BrowserContext] = []
    errors: list[str] = []

    def open_(address: str, **options: Any) -> Page:
        contexts.append(chromium.new_context(**{"viewport": {"width": 1280, "height": 800}, **options}))
        contexts[-1].set_default_timeout(_TIMEOUT)
        page = contexts[-1].new_page()
        page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(address)
        return page

    yield open_
    for context in contexts:
        context.close()
    assert errors == []
