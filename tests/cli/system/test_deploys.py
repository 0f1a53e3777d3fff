"""Deploying under load fails no request, uses up no attempt and loses no job."""

from __future__ import annotations

import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.examples.system.shop import ORDER, ExampleShop, kill
from tests.examples.system.test_example_app_on_servers import post
from tests.support.processes import wait_until

# On a slow machine, orders would pile up until the workers warn about the long wait for the label printer.
MAX_OPEN_ORDERS = 12


class ProcessManager:
    """Keeps `flask jobs work` running, as systemd does, and collects its log."""

    def __init__(self, shop: ExampleShop) -> None:
        self.exit_codes: list[int] = []
        self.log = ""
        self._shop = shop
        self._is_closing = self._has_workers = False
        self._process = self._start()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def has_workers(self) -> bool:
        """Return whether a restart requested now would reach the current workers rather than their successors."""
        return self._has_workers

    def close(self) -> None:
        self._is_closing = True
        self._process.send_signal(signal.SIGTERM)
        self._thread.join(60)
        if self._process.poll() is None:
            kill(self._process)

    def _start(self) -> subprocess.Popen[str]:
        return self._shop.start("jobs", "work", "--queue", "default,low", "--processes", "2", "-v")

    def _run(self) -> None:
        while True:
            for line in self._process.stderr:
                self.log += line
                self._has_workers |= "worker started" in line
            self._has_workers = False
            self._process.communicate()
            self.exit_codes.append(self._process.returncode)
            if self._is_closing:
                return
            self._process = self._start()


@contextmanager
def customers(shop: ExampleShop, every: float) -> Iterator[list[int]]:
    """Place orders continuously. Yields the list of response status codes."""
    statuses: list[int] = []
    is_open = threading.Event()
    is_open.set()

    def order() -> None:
        while is_open.is_set():
            if sum(each["status"] != "shipped" for each in shop.orders()) < MAX_OPEN_ORDERS:
                statuses.append(post(shop, "/orders", ORDER))
            time.sleep(every)

    thread = threading.Thread(target=order)
    thread.start()
    try:
        yield statuses
    finally:
        is_open.clear()
        thread.join(30)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("deploys", "every", "orders_every"),
    # The shop is limited to 30 emails a minute, and each order sends one.
    [(2, 4, 0.8), pytest.param(12, 10, 2.2, marks=pytest.mark.volume)],
)
def test_deploys_under_load_lose_no_requests_attempts_or_jobs(
    tmp_path: Path, deploys: int, every: float, orders_every: float
) -> None:
    shop = ExampleShop(tmp_path)
    manager = ProcessManager(shop)
    try:
        with customers(shop, orders_every) as statuses:
            for done in range(deploys):
                time.sleep(every)
                wait_until(manager.has_workers, what="the workers of the code before")
                shop.flask("jobs", "restart")
                wait_until(lambda done=done: len(manager.exit_codes) > done, what="the restart", within=60)
            wait_until(manager.has_workers, what="the workers of the last code")
        wait_until(lambda: {order["status"] for order in shop.orders()} == {"shipped"}, what="all orders", within=120)
    finally:
        manager.close()

    assert set(statuses) == {201}
    assert len(statuses) > deploys
    assert set(manager.exit_codes) == {0}
    assert len(manager.exit_codes) == deploys + 1
    assert sorted(shop.charges()) == sorted(f"order-{number}" for number in range(1, len(statuses) + 1))
    assert len(shop.recipients()) == len(shop.documents()) == len(shop.documents("labels")) == len(statuses)
    assert not re.search(r"attempt [2-9]\) (running|succeeded|released|failed)", manager.log)
    assert [line for line in manager.log.splitlines() if re.search(r"Z (WARNING|ERROR) ", line)] == []
    shop.close()
