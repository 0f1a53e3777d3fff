"""The job defaults of connections and pools, as `work`, `check`, the sync driver and the fake apply them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, current_app

from flask_jobs import ConfigurationError, Jobs, config
from flask_jobs.cli import jobs_cli


class Site:
    def __init__(self, app: Flask) -> None:
        self.jobs, self.runs = Jobs(app), 0

        @self.jobs.task("send", queue="sms")
        def send() -> None:
            self.runs += 1
            raise ConnectionError

        @self.jobs.task("hang")
        def hang() -> None:
            threading.Event().wait(20)

        self.send, self.hang = send, hang


OpenSite = Callable[..., Site]


@pytest.fixture
def open_site(tmp_path: Path) -> Iterator[OpenSite]:
    def open_site(options: object, pools: object = None, connection: str = "database") -> Site:
        app = Flask("site", instance_path=str(tmp_path))
        app.config.update(SECRET_KEY="test", JOBS_POOLS=pools)
        app.config.update(JOBS_DEFAULT=connection, JOBS_CONNECTIONS={connection: options})
        site = Site(app)
        stack.enter_context(app.app_context())
        stack.callback(site.jobs.close)
        return site

    with ExitStack() as stack:
        yield open_site


def invoke(*arguments: str, **variables: str) -> Any:
    return current_app.test_cli_runner().invoke(jobs_cli, arguments, env=variables, auto_envvar_prefix="FLASK_JOBS")


@pytest.mark.parametrize(("flags", "runs"), [([], 4), (["--tries", "2"], 2)])
def test_a_worker_prefers_its_flags_to_the_connections_defaults(
    open_site: OpenSite, flags: list[str], runs: int
) -> None:
    site = open_site({"MAX_ATTEMPTS": "4", "backoff": "0s, 0"})
    site.jobs.dispatch(site.send())

    invoke("work", "--stop-when-empty", "--queue", "sms", *flags)

    assert site.runs == runs


@pytest.mark.parametrize("pools", [None, {"main": {}}])
@pytest.mark.parametrize("command", [["work", "--once"], ["check", "--no-store"]])
def test_the_connections_timeout_must_fit_the_lease(open_site: OpenSite, pools: object, command: list[str]) -> None:
    open_site({"timeout": "10m", "renew": False}, pools)

    assert "a run time of 600 s" in invoke(*command).output


def test_check_compares_the_connections_timeout_with_the_grace_period(open_site: OpenSite) -> None:
    open_site({"timeout": 600})

    assert "A job of connection database may run for 600 s" in invoke("check", "--no-store").stdout


def test_sync_applies_the_connections_timeout(open_site: OpenSite) -> None:
    site = open_site({"timeout": 0.05}, connection="sync")

    with pytest.raises(TimeoutError):
        site.jobs.dispatch(site.hang())


@pytest.mark.parametrize(
    ("pools", "delays"),
    [
        (None, [7, None]),
        ("invalid", [7, None]),
        ({"texts": {"queue": "sms", "tries": "many"}}, [7, None]),
        ({"texts": {"queue": "sms", "tries": 1, "connection": "redis"}}, [7, None]),
        ({"texts": {"queue": "mail:2, sms:1", "tries": 3, "backoff": [1, timedelta(minutes=1)]}}, [1, 60, None]),
        ({"rest": {"queue": "*", "tries": 1}}, [None]),
        ({"rest": {"queue": "*", "tries": 1}, "texts": {"queue": ["sms"]}}, [7, None]),
    ],
)
@pytest.mark.filterwarnings("ignore:No pool serves")  # some rows test a queue without a pool
def test_the_fake_applies_the_pool_that_owns_the_queue(open_site: OpenSite, pools: object, delays: list[Any]) -> None:
    site = open_site({"max_attempts": 2, "backoff": 7}, pools)

    with site.jobs.fake() as fake:
        site.jobs.dispatch(site.send())
        results = fake.drain(travel=True)

    assert [result.delay for result in results] == pytest.approx(delays)


@pytest.mark.parametrize(
    ("pool", "flags", "warns"),
    [
        ({"queue": "sms", "tries": 1}, [], True),
        ({"queue": "sms", "tries": 1}, ["--tries", "5"], False),
        ({"queue": "sms", "tries": 2}, [], False),
        ({"queue": "mail", "tries": 1}, [], False),
        ({"queue": "sms", "tries": "many"}, [], False),
    ],
)
def test_a_worker_warns_if_it_ignores_a_pool(open_site: OpenSite, pool: object, flags: list[str], warns: bool) -> None:
    open_site({"max_attempts": 2}, {"texts": pool})

    result = invoke("work", "--once", "--queue", "sms", *flags)

    assert result.exit_code == 0, result.output
    assert ("Use --pool texts instead" in result.output) == warns


def test_check_reads_variables_as_the_defaults_of_pools(open_site: OpenSite) -> None:
    open_site({}, {"fixed": {"processes": 2}, "scaled": {"jobs_each": 5}})

    result = invoke("check", "--no-store", FLASK_JOBS_WORK_PROCESSES="1-4", FLASK_JOBS_WORK_CLEAR_IN="30")

    assert result.exit_code == 0, result.output


def test_check_lists_every_unserved_job_with_scheduled_ones_first(open_site: OpenSite) -> None:
    jobs = open_site({}, {"main": {"queue": "mail"}}).jobs

    @jobs.task("greet")
    def greet() -> None: ...

    @jobs.schedule("0 4 * * *")
    @jobs.task("purge")
    def purge() -> None: ...

    first, _, rest = invoke("check", "--no-store").stdout.partition("\n")

    assert "The scheduled job purge uses queue default" in first
    assert all(name in rest for name in ("send", "hang", "greet"))


@pytest.mark.parametrize(
    ("key", "value"), [("max_attempts", -1), ("timeout", "x"), ("backoff", []), ("backoff", "1,x")]
)
def test_an_invalid_default_is_rejected(open_site: OpenSite, key: str, value: object) -> None:
    with pytest.raises(ConfigurationError, match=rf"\['database'\]\['{key}'\]"):
        open_site({key: value})


@pytest.mark.parametrize("value", ["5s", (3, 10), None])
def test_a_driver_keeps_its_own_timeout_option(value: object) -> None:
    source = {"JOBS_CONNECTIONS": {"own": {"driver": "own", "timeout": value, "max_attempts": 1}}}

    settings = config.read(source, lambda driver: ["timeout" if driver == "own" else "url"]).connection("own")

    assert settings.options == {"timeout": value}
    assert (settings.job_defaults.timeout, settings.job_defaults.max_attempts) == (None, 1)
