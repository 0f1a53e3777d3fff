"""A worker logs through the app's logging configuration without changing it, and never logs job arguments."""

from __future__ import annotations

import json
import logging
import logging.config
import os
import re
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from flask_jobs.cli import jobs_cli
from tests.support.faults.app import Brief, Broken, Gated, Nap
from tests.support.faults.workers import Site
from tests.support.processes import wait_until

# The example from Flask's documentation, which leaves `disable_existing_loggers` on.
DOCUMENTED_BY_FLASK = {
    "version": 1,
    "formatters": {"default": {"format": "[%(asctime)s] %(levelname)s in %(module)s: %(message)s"}},
    "handlers": {
        "wsgi": {
            "class": "logging.StreamHandler",
            "stream": "ext://flask.logging.wsgi_errors_stream",
            "formatter": "default",
        }
    },
    "root": {"level": "INFO", "handlers": ["wsgi"]},
}

NAMES = ["", "app.x", "flask_jobs", "flask_jobs.lifecycle", "flask_jobs.worker.worker", "faults", "sqlalchemy", "flask"]


class CollectingHandler(logging.Handler):
    """The app's own handler, which collects its records."""

    records: list[logging.LogRecord]

    def emit(self, record: logging.LogRecord) -> None:
        self.format(record)
        self.records.append(record)


def configuration(level: str) -> dict[str, Any]:
    """Return an app's logging config, with a root handler, a custom level and a filter."""
    return {
        "version": 1,
        "disable_existing_loggers": False,
        "filters": {"named": {"name": ""}},
        "handlers": {"kept": {"()": CollectingHandler, "filters": ["named"]}},
        "loggers": {"app.x": {"level": 7, "filters": ["named"]}, "flask_jobs": {"level": level}},
        "root": {"level": "WARNING", "handlers": ["kept"]},
    }


def snapshot_loggers() -> dict[str, Any]:
    """Snapshot the loggers' handlers, filters and levels. Objects are compared by identity, so copies do not match."""
    return {
        name: (
            [(id(handler), handler.level, list(handler.filters)) for handler in logger.handlers],
            [id(filter_) for filter_ in logger.filters],
            (logger.level, logger.disabled, logger.propagate),
        )
        for name, logger in ((name, logging.getLogger(name)) for name in NAMES)
    }


@pytest.fixture
def configured() -> Iterator[list[logging.LogRecord]]:
    """Configure logging as an app would, yield the collected records, and restore the previous configuration."""
    loggers = [logging.getLogger(name) for name in NAMES]
    before = [(list(each.handlers), list(each.filters), each.level, each.disabled) for each in loggers]
    CollectingHandler.records = []
    logging.config.dictConfig(configuration("DEBUG"))
    yield CollectingHandler.records
    for logger, (handlers, filters, level, disabled) in zip(loggers, before, strict=True):
        logger.handlers[:], logger.filters[:] = handlers, filters
        logger.setLevel(level)
        logger.disabled = disabled


def test_a_worker_leaves_handlers_levels_and_filters_unchanged(site: Site, configured: list[logging.LogRecord]) -> None:
    site.dispatch(Brief(), Broken(), Nap(9, tries=1, limit=0.1))
    before = snapshot_loggers()

    site.drain("-v")

    assert snapshot_loggers() == before
    assert len([record for record in configured if record.name == "flask_jobs.lifecycle"]) >= 6


def test_job_log_records_identify_the_job_and_omit_its_arguments(
    site: Site, configured: list[logging.LogRecord], monkeypatch: pytest.MonkeyPatch
) -> None:
    ids = site.dispatch(Brief("swordfish"), Broken("swordfish", hook="raises"), Nap(9, tries=2, limit=0.1))
    monkeypatch.setenv("FAULTS_TEARDOWN", "1")

    site.drain()

    job_records = [record for record in configured if "worker st" not in record.msg]
    fields = {(record.job_id, record.job_name, record.queue, record.attempt) for record in job_records}  # type: ignore[attr-defined]
    names = ["faults.brief", "faults.broken", "faults.nap"]
    ran = {(*pair, "default", attempt) for pair in zip(ids, names, strict=True) for attempt in (0, 1)}
    assert fields == ran | {(ids[2], "faults.nap", "default", 2)}  # attempt 0 is the dispatch
    assert {record.levelname for record in job_records} == {"DEBUG", "INFO", "WARNING", "ERROR"}
    assert {"failed() of job %s (%s) raised.", "A teardown function after a job raised ([job:%s])."} <= {
        record.msg for record in job_records
    }
    assert all("swordfish" not in f"{vars(record)}" for record in configured)


def test_a_worker_process_logs_with_the_config_from_the_flask_docs(site: Site) -> None:
    site.environment["FAULTS_LOGGING"] = json.dumps(DOCUMENTED_BY_FLASK)
    site.dispatch(Brief(), Broken())

    worker = site.work("--stop-when-empty")

    assert worker.wait() == 0
    assert "worker started on" in worker.log
    assert "faults.brief (queue default, attempt 1) succeeded" in worker.log
    assert "faults.broken (queue default, attempt 1) failed: ValueError" in worker.log


def null_handler_config(root_level: str = "WARNING", **library_logger: Any) -> dict[str, Any]:
    """Return a logging config with a `NullHandler` on the root logger, and these settings for `flask_jobs`."""
    return {
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"null": {"class": "logging.NullHandler"}},
        "root": {"level": root_level, "handlers": ["null"]},
        "loggers": {"flask_jobs": library_logger},
    }


def test_a_null_handler_on_the_root_logger_hides_neither_failures_nor_worker_deaths(site: Site) -> None:
    site.environment["FAULTS_LOGGING"] = json.dumps(null_handler_config())
    site.dispatch(Broken(), Gated("killed"))
    supervisor = site.supervise()
    (started,) = wait_until(lambda: site.ledger("begin", label="killed"))

    os.kill(started["pid"], signal.SIGKILL)

    wait_until(lambda: re.search(r"WARNING supervisor .*SIGKILL", supervisor.log))
    assert supervisor.log.count("faults.broken (queue default, attempt 1) failed: ValueError") == 1


@pytest.mark.parametrize(
    ("config", "levels"),
    [
        (null_handler_config(), {"INFO", "ERROR"}),
        (null_handler_config("DEBUG"), {"INFO", "ERROR"}),
        (null_handler_config("ERROR"), {"ERROR"}),
        (null_handler_config("CRITICAL"), set()),
        (null_handler_config("CRITICAL", level="ERROR"), {"ERROR"}),
        (null_handler_config(level="CRITICAL"), set()),
        (null_handler_config(handlers=["null"]), set()),
        (null_handler_config(handlers=["null"], propagate=False), set()),
        (null_handler_config("CRITICAL", propagate=False), {"INFO", "ERROR"}),
    ],
)
def test_only_a_level_or_a_handler_of_its_own_logger_silences_a_worker(
    site: Site,
    configured: list[logging.LogRecord],
    monkeypatch: pytest.MonkeyPatch,
    config: dict[str, Any],
    levels: set[str],
) -> None:
    site.dispatch(Brief(), Broken())
    logger = logging.getLogger("flask_jobs")
    monkeypatch.setattr(logger, "propagate", True)  # restored afterwards
    logger.setLevel(logging.NOTSET)
    logging.config.dictConfig(config)

    output = site.app.test_cli_runner().invoke(jobs_cli, ["work", "--stop-when-empty"]).output

    assert set(re.findall(r"Z ([A-Z]+) .*\[job:", output)) == levels


def test_a_failure_is_logged_even_if_existing_loggers_were_disabled(
    site: Site, configured: list[logging.LogRecord]
) -> None:
    site.dispatch(Broken())
    for name in NAMES:
        logging.getLogger(name).disabled = True  # what `dictConfig` and `fileConfig` do to loggers that exist

    site.drain()

    assert [record.levelname for record in configured if "failed: ValueError" in record.getMessage()] == ["ERROR"]
