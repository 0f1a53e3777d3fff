from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import pytest

from flask_jobs import ConnectionLost, job_processing, worker_interrupted, worker_paused, worker_resumed
from flask_jobs.worker import stopping
from tests.support.processes import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("running_clock")]

JSON_LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "filters": {"named": {"name": ""}},
    "formatters": {"json": {"format": '{"line": "%(message)s", "logger": "%(name)s", "job": "%(job_id)s"}'}},
    "handlers": {"out": {"class": "logging.StreamHandler", "formatter": "json", "filters": ["named"]}},
    "loggers": {"app.x": {"level": "ERROR"}},
    "root": {"level": "WARNING", "handlers": ["out"]},
}


def wait_for_line(process: subprocess.Popen[str], part: str) -> None:
    assert process.stderr is not None
    for line in process.stderr:
        if part in line:
            return
    raise AssertionError(f"{part!r} was never said")


def test_worker_runs_waiting_jobs_and_logs_to_stderr(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("hello"))

    result = shop.flask("work", "--stop-when-empty")

    assert (result.returncode, result.stdout, shop.notes) == (0, "", ["hello"])
    first, *lines = result.stderr.splitlines()
    assert first.startswith("Worker (pid ")
    assert ") on connection database, queues default. Found " in first
    assert any(
        f"INFO    worker-1 [job:{job_id}] shop.note (queue default, attempt 1) succeeded" in line for line in lines
    )
    assert not any("secret" in line or ") running" in line for line in lines)


def test_the_once_option_runs_a_single_job(shop: Any) -> None:
    shop.dispatch(shop.module.Note("first"))
    shop.dispatch(shop.module.Note("second"))

    assert shop.work("--once").exit_code == 0
    assert shop.notes == ["first"]


def test_worker_exits_after_max_jobs(shop: Any) -> None:
    for number in range(3):
        shop.dispatch(shop.module.Note(str(number)))

    assert shop.invoke("work", "--in-process", "--max-jobs", "2").exit_code == 0
    assert shop.notes == ["0", "1"]


def test_worker_exits_after_max_time(shop: Any) -> None:
    started_at = time.monotonic()

    result = shop.invoke("work", "--in-process", "--max-time", "0.3", "--sleep", "0.1")

    assert result.exit_code == 0
    assert time.monotonic() - started_at > 0.3


def test_queues_are_served_in_priority_order(shop: Any) -> None:
    for queue in ("low", "high", "other"):
        shop.dispatch(shop.module.Note(queue), queue=queue)

    shop.work("--queue", "high,low")

    assert shop.notes == ["high", "low"]


def test_weighted_queues_are_served_in_proportion(shop: Any) -> None:
    for queue in ("low", "high", "high", "high"):
        shop.dispatch(shop.module.Note(queue), queue=queue)

    result = shop.invoke("work", "--stop-when-empty", "--queue", "high:3,low")

    assert shop.notes == ["high", "high", "low", "high"]
    assert "queues high:3, low:1." in result.stderr


def test_idle_worker_exits_promptly_on_a_stop_signal(shop: Any) -> None:
    with shop.running("work", "--sleep", "60") as worker:
        wait_for_line(worker, "worker started")
        signalled_at = time.monotonic()
        worker.send_signal(signal.SIGINT)
        wait_for_line(worker, "worker stopping on database: a stop signal was received")
        elapsed = time.monotonic() - signalled_at

        assert worker.wait(20) == 0
        assert elapsed < 30  # half of --sleep


def test_a_busy_worker_finishes_its_job_first(shop: Any) -> None:
    shop.dispatch(shop.module.Sleep(0.5))
    with shop.running("work") as worker:
        wait_until(lambda: shop.notes == ["asleep"])
        worker.send_signal(signal.SIGTERM)

        assert worker.wait(20) == 0
    assert shop.json("list")["jobs"] == []


def test_worker_options_are_defaults_for_jobs(shop: Any) -> None:
    shop.dispatch(shop.module.Boom("no"))
    shop.dispatch(shop.module.Sleep(60))

    shop.work("--tries", "2", "--backoff", "0,0", "--timeout", "0.2")

    assert sorted(shop.notes) == ["asleep", "asleep", "boom", "boom"]
    assert [job["attempts"] for job in shop.json("failed")["failed"]] == [2, 2]


def test_json_output_has_one_line_per_event_on_stdout(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Boom("no card"))

    result = shop.work("--tries", "1", "--name", "w1", "--json")

    events = [json.loads(line) for line in result.stdout.splitlines()]
    assert [event["event"] for event in events] == [
        "worker-started",
        "job-processing",
        "job-failed",
        "worker-idle",
        "worker-stopping",
    ]
    assert {event["worker"] for event in events} == {"w1"}
    failed = events[2]
    assert failed.pop("at").endswith("Z")
    assert failed.pop("pid") > 0
    assert failed == {
        "event": "job-failed",
        "worker": "w1",
        "job_id": job_id,
        "job_name": "shop.boom",
        "queue": "default",
        "attempt": 1,
        "connection": "database",
        "error": "ValueError: no card",
    }


def test_worker_name_appears_in_its_log_lines(shop: Any) -> None:
    result = shop.work("--name", "100% w1")

    assert result.stderr.startswith("Worker '100% w1' (pid ")
    assert "INFO    100% w1 worker started on database" in result.stderr


def test_worker_processes_get_numbered_names(shop: Any) -> None:
    with shop.running("work", "--max-time", "60", "--json", "--processes", "2", "--name", "w") as process:
        names: list[str] = []
        while len(set(names)) < 2:
            names.append(json.loads(process.stdout.readline())["worker"])
        process.send_signal(signal.SIGTERM)
        lines = process.stderr.read().splitlines()

    assert set(names) == {line.split()[2] for line in lines if "worker started on" in line} == {"w-1", "w-2"}


def test_job_log_lines_name_the_thread(shop: Any) -> None:
    ids = [shop.dispatch(shop.module.Note(str(number))) for number in range(4)]

    result = shop.work("--threads", "2")

    lines = [line.split() for line in result.stderr.splitlines() if line.endswith(" s") and "succeeded in" in line]
    assert sorted(line[3] for line in lines) == sorted(f"[job:{job_id}]" for job_id in ids)
    assert {line[2] for line in lines} <= {"worker-1", "worker-2"}


def test_worker_escapes_control_characters_in_error_messages(shop: Any) -> None:
    shop.dispatch(shop.module.Boom())

    result = shop.work("--tries", "1")

    assert "nothing but \\x1b[31mred" in result.stderr
    assert "\x1b" not in result.stderr


def test_worker_does_not_change_the_apps_logging_configuration(shop: Any) -> None:
    failing = shop.dispatch(shop.module.Boom("no"))
    shop.dispatch(shop.module.loggers())
    shop.environment["SHOP_LOGGING"] = json.dumps(JSON_LOGGING)

    result = shop.flask("work", "--stop-when-empty", "--tries", "1")

    before, _, _, in_job = shop.notes  # the supervisor and its worker each create the app
    assert json.loads(in_job) == json.loads(before)
    assert '"flask_jobs.lifecycle"' in result.stderr
    assert f'"job": "{failing}"' in result.stderr
    assert "INFO" not in result.stderr
    assert ") succeeded" not in result.stderr


def test_worker_logs_to_stderr_if_logging_is_not_configured(shop: Any) -> None:
    shop.dispatch(shop.module.loggers())

    result = shop.flask("work", "--in-process", "--stop-when-empty", "--verbose")

    in_job = json.loads(shop.notes[0])
    assert in_job[""][0] == []
    assert in_job["flask_jobs"][0] == ["StreamHandler"]
    assert in_job["flask_jobs.lifecycle"][0] == []
    assert result.stderr.count(") running") == 1
    assert result.stderr.count(") succeeded") == 1


def test_worker_keeps_the_log_level_set_by_the_app(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"))
    shop.environment["SHOP_LOGGING"] = json.dumps({"version": 1, "loggers": {"flask_jobs": {"level": "ERROR"}}})

    result = shop.flask("work", "--in-process", "--stop-when-empty")

    assert len(result.stderr.splitlines()) == 1


@pytest.mark.parametrize(
    ("handler", "loggers", "is_apps_format"),
    [
        ({}, {}, True),
        ({}, {"flask_jobs": {"level": "ERROR"}, "flask_jobs.lifecycle": {"level": "ERROR"}}, True),
        ({"level": "ERROR"}, {}, False),
        ({"class": "logging.NullHandler"}, {}, False),
    ],
)
def test_a_verbose_worker_logs_each_job_once_whatever_the_apps_levels(
    shop: Any, handler: dict[str, str], loggers: dict[str, Any], is_apps_format: bool
) -> None:
    shop.dispatch(shop.module.Note("x"))
    handlers = {"own": {"class": "logging.StreamHandler", **handler}}
    config = {"version": 1, "handlers": handlers, "loggers": loggers, "root": {"handlers": ["own"]}}
    shop.environment["SHOP_LOGGING"] = json.dumps(config)

    result = shop.flask("work", "--in-process", "--stop-when-empty", "-v")

    assert result.stderr.count(") running") == result.stderr.count(") succeeded") == 1
    assert ("\n[job:" in result.stderr) is is_apps_format


def test_a_worker_logs_one_start_line_and_signals_the_start_of_each_thread(shop: Any) -> None:
    result = shop.work("--threads", "3", "--json")

    assert result.stderr.count("worker started") == 1
    assert result.stdout.count('"worker-started"') == 3


@pytest.mark.parametrize(
    ("options", "config", "message"),
    [
        (["--connection", "sync"], {}, "The connection 'sync' runs each job where it is dispatched"),
        ([], {"JOBS_DEFAULT": "fake"}, "The connection 'fake' only records jobs, so it needs no worker"),
        ([], {"SECRET_KEY": None}, "the app has no SECRET_KEY"),
        (
            ["--timeout", "90"],
            {"JOBS_CONNECTIONS": {"database": {"renew": False}}},
            "--timeout allows a run time of 90 s, but retry_after is 90 s, and renew is off",
        ),
        (
            ["--timeout", "0"],
            {"JOBS_CONNECTIONS": {"database": {"renew": False}}},
            "--timeout allows unlimited run time, but retry_after is 90 s, and renew is off",
        ),
        (
            ["--timeout", "5"],
            {"JOBS_CONNECTIONS": {"database": {"renew": False, "retry_after": 20}}},
            "shop.tidy allows unlimited run time, but retry_after is 20 s, and renew is off",
        ),
    ],
)
def test_misconfigured_worker_does_not_start(
    shop: Any, options: list[str], config: dict[str, Any], message: str
) -> None:
    shop.config.update(config)

    result = shop.invoke("work", "--once", *options)

    assert result.exit_code == 1
    assert message in result.stderr
    assert "pid" not in result.stderr


@pytest.mark.parametrize(
    "options",
    [
        ["--tries", "-1"],
        ["--timeout", "inf"],
        ["--backoff", "1,x"],
        ["--max-jobs", "few"],
        ["--sleep", "-1"],
        ["--queue", "high:0"],
        ["--queue", "high:1.5,low"],
        ["--queue", "high:1,high:2"],
        ["--health-port", "soon"],
        ["--health-port", "127.0.0.1:0"],
        ["--health-port", "9090"],  # there is no supervisor in this process
        ["--heartbeat", "/nowhere/file"],
        ["--nonsense"],
    ],
)
def test_invalid_option_exits_with_2(shop: Any, options: list[str]) -> None:
    assert shop.invoke("work", "--once", *options).exit_code == 2


def test_health_port_in_use_is_an_error_before_any_worker_starts(shop: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = shop.flask("work", "--stop-when-empty", "--health-port", str(port))

    assert result.returncode == 2
    assert f"Cannot listen on port {port} of 127.0.0.1: Address already in use." in result.stderr
    assert "pid" not in result.stderr


def test_worker_continues_if_the_restart_check_fails(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    results = iter([0, ConnectionLost("away")])

    def read_mark(store: object) -> int:
        result = next(results, 0)
        if isinstance(result, ConnectionLost):
            raise result
        return result

    monkeypatch.setattr(stopping, "restart_mark", read_mark)
    shop.dispatch(shop.module.Note("hello"))

    assert shop.invoke("work", "--stop-when-empty", "--in-process").exit_code == 0
    assert shop.notes == ["hello"]


def test_worker_emits_paused_resumed_and_interrupted_signals_during_a_job(shop: Any) -> None:
    received: list[tuple[str, dict[str, Any]]] = []

    def create_receiver(name: str) -> Callable[..., None]:
        return lambda sender, **payload: received.append((name, payload))

    def signal_within_job(sender: object, **payload: object) -> None:
        for number in (signal.SIGUSR2, signal.SIGCONT, signal.SIGTERM):
            os.kill(os.getpid(), number)
        wait_until(lambda: len(received) == 3)

    shop.dispatch(shop.module.Note("hello"))
    receivers = [(job_processing, signal_within_job)]
    receivers += [(each, create_receiver(each.name)) for each in (worker_paused, worker_resumed, worker_interrupted)]
    with ExitStack() as stack:
        for each, receiver in receivers:
            stack.enter_context(each.connected_to(receiver, shop.app))
        result = shop.invoke("work", "--in-process", "--queue", "default")

    common = {"connection": "database", "queues": ("default",)}
    assert result.exit_code == 0
    assert received == [
        ("worker-paused", {**common, "reason": "SIGUSR2"}),
        ("worker-resumed", common),
        ("worker-interrupted", {**common, "signal": "SIGTERM", "running": 1}),
    ]


def test_preload_is_rejected_without_fork(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("os.fork")

    result = shop.invoke("work", "--preload")

    assert result.exit_code == 2
    assert "on Linux only" in result.stderr


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--processes", "5-2"], "'5-2' is not a valid range"),
        (["--processes", "0"], "at least 1 process"),
        (["--processes", "0-0"], "the maximum must be at least 1"),
        (["--processes", "many"], "'many' is not a valid process count"),
        (["--processes", "1-"], "'1-' is not a valid process count"),
        (["--processes", "4", "--clear-in", "10"], "need a range"),
        (["--processes", "4", "--total", "10"], "need a range"),
        (["--processes", "1-4", "--clear-in", "10", "--jobs-each", "2"], "either --clear-in or --jobs-each"),
        (["--processes", "1-4", "--clear-in", "0"], "--clear-in"),
    ],
)
def test_invalid_process_options_are_rejected(shop: Any, options: list[str], reason: str) -> None:
    result = shop.invoke("work", *options)

    assert result.exit_code == 2
    assert reason in " ".join(result.stderr.replace("│", " ").split())
