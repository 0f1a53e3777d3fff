"""Counts the round trips and statements that a job costs the store, with a real worker behind the shop's proxies."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import assert_never

import redis

from ..shop.deployment import Shop, deploy
from ..shop.network import UNENCRYPTED, Proxy, open_network
from ..stores import STORES
from .readings import SETUPS, Pace, Row, Setup, Traffic

WARM_UP = 12
"""Enough jobs for psycopg to prepare its statements, and for the worker to learn how long they take."""

SLICES, SLICE_JOBS = 5, 20
"""The reading is the median of the slices, which leaves out rare maintenance and a moment of high load."""

UNSERVED_INTERVAL = 0.01
"""The seconds between the starts of requests whose jobs no worker runs."""

SETTLE_SECONDS = 0.03
"""The time for a worker to acknowledge a job and to look for the next one."""


def measure_traffic(row: Row) -> Traffic:
    """Measure a row in empty databases."""
    store = next(each for each in STORES if each.name == row.store)
    setup = SETUPS[row.name]
    with (
        open_network(0) as web,
        open_network(0) as worker,
        deploy(setup.contender, store, web=web, worker=worker, environment=UNENCRYPTED) as shop,
    ):
        proxies = web.get_proxy(store), worker.get_proxy(store)
        shop.request(1, "short")
        with shop.worker:
            shop.worker.wait_for_first()
            _send(shop, setup, WARM_UP)
            slices = [_measure_slice(shop, row, *proxies) for _ in range(SLICES)]
    return Traffic(
        request_round_trips=statistics.median(each.request_round_trips for each in slices),
        worker_round_trips=statistics.median(each.worker_round_trips for each in slices),
        statements=statistics.median(each.statements for each in slices),
    )


def _measure_slice(shop: Shop, row: Row, web: Proxy, worker: Proxy) -> Traffic:
    counter = watch_commands(shop.store_url) if row.store == "Redis" else _watch_statements(web, worker)
    with counter as count_statements:
        web_before = web.count_round_trips()
        worker_before = worker.count_round_trips()
        _send(shop, SETUPS[row.name], SLICE_JOBS)
        return Traffic(
            request_round_trips=(web.count_round_trips() - web_before) / SLICE_JOBS,
            worker_round_trips=(worker.count_round_trips() - worker_before) / SLICE_JOBS,
            statements=count_statements() / SLICE_JOBS,
        )


def _send(shop: Shop, setup: Setup, amount: int) -> None:
    """Serve the requests, and wait until the worker is idle again."""
    match setup.pace:
        case Pace.BACKLOG:
            _run_jobs(shop, setup.job, amount)
        case Pace.ONE_BY_ONE:
            for _ in range(amount):
                _run_jobs(shop, setup.job, 1)
        case Pace.UNSERVED:
            for _ in range(amount):
                time.sleep(max(0, UNSERVED_INTERVAL - shop.request(1, setup.job)))
        case _:
            assert_never(setup.pace)


def _run_jobs(shop: Shop, job: str, amount: int) -> None:
    shop.worker.forget()
    shop.request(amount, job)
    shop.worker.wait_for_first(amount)
    time.sleep(SETTLE_SECONDS)


@contextmanager
def _watch_statements(*proxies: Proxy) -> Iterator[Callable[[], int]]:
    before = sum(proxy.count_statements() for proxy in proxies)
    yield lambda: sum(proxy.count_statements() for proxy in proxies) - before


@contextmanager
def watch_commands(url: str) -> Iterator[Callable[[], int]]:
    """Provide a function that counts the commands in one Redis database so far, including those within scripts.

    Unlike the statistics of `INFO`, this leaves out other users of the server.
    """
    with redis.Redis.from_url(url, single_connection_client=True) as client, client.monitor() as monitor:
        database = client.get_connection_kwargs().get("db", 0)
        marker = f"end-of-count-{database}"

        def count_commands() -> int:
            client.echo(marker)
            commands = 0
            while (entry := monitor.next_command())["command"] != f"ECHO {marker}":
                commands += entry["db"] == database
            return commands

        yield count_commands
