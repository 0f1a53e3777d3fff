"""Kill a worker at each command between two links of a chain. No link may be lost or duplicated."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import sqlalchemy as sa

from tests.support.faults.app import Brief, Gated, jobs
from tests.support.faults.stores import Store, common_store
from tests.support.faults.workers import Site, Worker
from tests.support.processes import wait_until
from tests.support.proxy import Proxy, proxy_to

PORTS = {"postgresql": 5432, "mariadb": 3306, "redis": 6379}
EACH = pytest.param(1, id="each", marks=pytest.mark.volume)
SOME = pytest.param(8, id="some")

pytestmark = pytest.mark.timeout(600)


class Round:
    """A chain of three links, whose worker dies after the first link and before the second finishes."""

    def __init__(self, site: Site, number: int) -> None:
        self._site = site
        self.labels = [f"{number}-{link}" for link in ("one", "two", "three")]
        with site.app.app_context():
            one, two, three = self.labels
            jobs.chain([Gated(one), Gated(two), Brief(three)])

    def wait_for_first(self) -> None:
        wait_until(lambda: self._site.ledger("begin", label=self.labels[0]), within=60)

    def let_first_end(self) -> None:
        """Let the first link finish, including a second attempt in case its success was not stored."""
        self._site.open_gate(self.labels[0], 2)
        self._site.open_gate(self.labels[0], 1)
        # A lease renewal can halt the proxy earlier, and the kill must not come while the link is still running.
        wait_until(lambda: self._site.ledger("end", label=self.labels[0]), within=60)

    @property
    def has_begun_second(self) -> bool:
        return bool(self._site.ledger("begin", label=self.labels[1]))

    def finish(self) -> None:
        """Let the second link finish, and wait for the third."""
        self._site.open_gate(self.labels[1], 1)
        self._site.open_gate(self.labels[1], 2)
        wait_until(lambda: self._site.ledger("end", label=self.labels[2]), within=60)
        wait_until(lambda: self._site.sizes() == (0, 0, 0, 0))

    def is_first_repeated(self) -> bool:
        """Return whether the first link ran twice. Fail if a link was lost or duplicated."""
        ends = [line["label"] for line in self._site.ledger("end") if line["label"] in self.labels]
        ids = {(line["label"], line["job"]) for line in self._site.ledger("begin") if line["label"] in self.labels}
        is_repeated = ends.count(self.labels[0]) == 2

        assert ends[is_repeated:] == self.labels
        assert len(ids) == 3
        return is_repeated


def assert_all_or_nothing(repeated: list[bool]) -> None:
    """Assert that kills up to some command repeat the link, and that later kills never do."""
    assert repeated == sorted(repeated, reverse=True)
    assert not repeated[-1]


@contextmanager
def opened(site: Site, kind: str, folder: Path) -> Iterator[Store]:
    with common_store(kind, folder) as store:
        site.connection["retry_after"] = 3
        store.serve(site)
        _ = site.app
        yield store
        site.close()


@contextmanager
def workers_behind_a_proxy(site: Site, kind: str) -> Iterator[Proxy]:
    """Route the workers' store connections through a proxy, but not the test's."""
    settings = site.config["JOBS_CONNECTIONS"]["redis"] if kind == "redis" else site.connection
    url = sa.make_url(settings["url"])
    with proxy_to(url.port or PORTS[kind], is_redis=kind == "redis") as proxy:
        proxied = url.set(host="127.0.0.1", port=proxy.port)
        settings["url"] = proxied.render_as_string(hide_password=False)
        yield proxy


def kill(worker: Worker) -> None:
    worker.send(signal.SIGKILL)
    worker.wait()


@pytest.mark.release
@pytest.mark.parametrize("step", [SOME, EACH])
@pytest.mark.parametrize(
    "carried_out", [pytest.param(False, id="before it"), pytest.param(True, id="after it", marks=pytest.mark.volume)]
)
@pytest.mark.parametrize("kind", ["postgresql", "mariadb", "redis"])
def test_no_chain_link_is_lost_or_duplicated_by_a_kill_at_any_network_message(
    site: Site, tmp_path: Path, kind: str, carried_out: bool, step: int
) -> None:
    with opened(site, kind, tmp_path) as store, workers_behind_a_proxy(site, kind) as proxy:
        worker, message, repeated, is_done = site.work(), 0, [], False
        while not is_done:
            chain = Round(site, message)
            chain.wait_for_first()
            proxy.halt_at(message, execute=carried_out)
            chain.let_first_end()
            wait_until(lambda chain=chain: proxy.halted.is_set() or chain.has_begun_second, within=60)
            is_done = not proxy.halted.is_set()
            kill(worker)
            proxy.drop_clients()  # if a lease renewal has halted the proxy, the link's success is still buffered
            proxy.heal()
            proxy.thaw()
            worker = site.work()
            chain.finish()
            repeated.append(chain.is_first_repeated())
            message += step
        worker.end()

        assert_all_or_nothing(repeated)
        assert repeated[0] or carried_out
        assert store.left_behind() == set()
        print(f"killed at {len(repeated)} messages of {message}")


@pytest.mark.parametrize("step", [SOME, EACH])
def test_no_chain_link_is_lost_or_duplicated_by_a_kill_at_any_statement(site: Site, tmp_path: Path, step: int) -> None:
    with opened(site, "sqlite", tmp_path) as store:
        statement, repeated, is_done = 0, [], False
        while not is_done:
            chain = Round(site, statement)
            worker = site.work(FAULTS_DIE_AFTER=f"{chain.labels[0]} {statement}")
            chain.let_first_end()
            wait_until(lambda worker=worker, chain=chain: not worker.is_alive or chain.has_begun_second, within=60)
            is_done = worker.is_alive
            worker.end()
            worker = site.work()
            chain.finish()
            worker.end()
            repeated.append(chain.is_first_repeated())
            statement += step

        assert_all_or_nothing(repeated)
        assert repeated[0]
        assert store.left_behind() == set()
        print(f"killed at {len(repeated)} statements of {statement}")
