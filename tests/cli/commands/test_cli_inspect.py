from __future__ import annotations

import datetime as dt
import getpass
import os
import re
import signal
import socket
import time
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from flask_jobs.cli import jobs_cli
from flask_jobs.operations.notes.heartbeats import SupervisorHeartbeat, SupervisorReport
from tests.support.processes import wait_until

UNKNOWN = "01890000-0000-7000-8000-000000000000"
LONG = "x" * 300


ME = f"{getpass.getuser()}@{socket.gethostname()}"


def rows(output: str) -> list[str]:
    return output.splitlines()[2:]


def test_status_shows_each_queue_and_the_failed_count(shop: Any) -> None:
    shop.fail(2, queue="mail")
    for delay in (0, 0, 60):
        shop.dispatch(shop.module.Note("x"), queue="mail", delay=delay)
    shop.reserve("mail")
    shop.invoke("pause", "reports", "--for", "90")

    document = shop.json("status")

    until = dt.datetime.fromisoformat(document["queues"][2].pop("paused_until"))
    assert [queue.pop("served") for queue in document["queues"]] == [False, False, False]
    empty, mail, reports = (queue.pop("oldest_seconds") for queue in document["queues"])
    assert [queue.pop("latency_seconds") for queue in document["queues"]] == [empty, mail, reports]
    assert (empty, reports) == (None, None)
    assert 0 <= mail < 60
    assert 80 < (until - dt.datetime.now(dt.UTC)).total_seconds() <= 90
    assert set(document.pop("last_hour").values()) == {0, None}
    for queue in document["queues"]:
        assert (queue.pop("waiting"), queue.pop("in_a_minute"), queue.pop("out_a_minute")) == (0, None, 0)
    assert document == {
        "connection": "database",
        "driver": "database",
        "findings": [],
        "queues": [
            {
                "queue": "default",
                "ready": 0,
                "in_broker": 0,
                "delayed": 0,
                "running": 0,
                "paused": False,
                "paused_until": None,
            },
            {
                "queue": "mail",
                "ready": 1,
                "in_broker": 0,
                "delayed": 1,
                "running": 1,
                "paused": False,
                "paused_until": None,
            },
            {"queue": "reports", "ready": 0, "in_broker": 0, "delayed": 0, "running": 0, "paused": True},
        ],
        "failed": 2,
    }


def test_status_prints_a_table(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"))
    shop.invoke("pause", "reports")

    result = shop.invoke("status")

    assert result.exit_code == 0
    assert [row.split() for row in rows(re.sub(r"\d+ s ", "N s ", result.stdout))] == [
        ["default", "1", "N", "s", "0", "0", "no", "none"],
        ["reports", "0", "-", "0", "0", "until", "resumed", "none"],
        ["No", "failed", "jobs."],
    ]


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_status_and_explain_report_whether_a_live_worker_serves_a_queue(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"), queue="mail")
    shop.dispatch(shop.module.Note("x"))

    with shop.running("work", "--queue", "default") as worker:
        wait_until(lambda: shop.json("status")["queues"][0]["served"], what="the worker reports", within=60)
        queues, output = shop.json("status")["queues"], shop.invoke("status").stdout
        document = shop.json("explain", job_id)
        worker.terminate()
        worker.communicate(timeout=30)

    assert [(queue["queue"], queue["served"]) for queue in queues] == [("default", True), ("mail", False)]
    assert [row.split()[-1] for row in rows(output)[:2]] == ["yes", "none"]
    assert document["served"] is False
    assert document["explanation"].endswith(
        "it is ready for a free worker on queue 'mail'; no live worker serves this queue."
    )


def test_explain_suggests_a_similar_queue_that_has_workers(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"), queue="dfault")

    with shop.driver() as driver, SupervisorHeartbeat(driver, lambda: SupervisorReport("web-1", 7, ("default",), 1.0)):
        wait_until(lambda: shop.json("workers")["supervisors"], what="the worker reports")
        document = shop.json("explain", job_id)

    assert document["explanation"].endswith(
        "queue 'dfault'; no live worker serves this queue, but the queue 'default' has workers."
    )


def test_list_is_paginated_oldest_first(shop: Any) -> None:
    ids = [shop.dispatch(shop.module.Note("x"), queue=f"queue-{number % 3}") for number in range(50)]

    first = shop.json("list", "--limit", "45")["jobs"]
    rest = shop.json("list", "--after", first[-1]["id"])["jobs"]

    assert [job["id"] for job in first + rest] == ids


def test_list_command_prints_the_option_that_fetches_the_next_page(shop: Any) -> None:
    ids = [shop.dispatch(shop.module.Note("x")) for _ in range(3)]

    assert shop.invoke("list", "--limit", "2").stdout.splitlines()[-1] == f"For more: --after {ids[1]}"
    assert "For more" not in shop.invoke("list", "--after", ids[1]).stdout


@pytest.mark.parametrize(
    "arguments", [("list", "--limit", "9" * 30), ("failed", "--limit", "9" * 30), ("failed", "--before", "9" * 30)]
)
def test_out_of_range_limit_or_cursor_is_rejected(shop: Any, arguments: tuple[str, ...]) -> None:
    assert shop.invoke(*arguments).exit_code == 2


def test_list_filters_by_queue_and_state(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"), queue="mail")
    running = shop.dispatch(shop.module.Note("x"))
    shop.reserve()
    late = shop.dispatch(shop.module.Note("x"), delay=60)

    def listed(*options: str) -> list[str]:
        return [job["id"] for job in shop.json("list", *options)["jobs"]]

    assert listed("--queue", "default") == [running, late]
    assert listed("--state", "running") == [running]
    assert listed("--state", "delayed", "--queue", "mail") == []


def test_listed_job_has_stable_keys_and_utc_timestamps(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"), delay=60)

    (job,) = shop.json("list")["jobs"]

    pushed, due = dt.datetime.fromisoformat(job.pop("pushed_at")), dt.datetime.fromisoformat(job.pop("due"))
    assert pushed.utcoffset() == due.utcoffset() == dt.timedelta(0)
    assert (due - pushed).total_seconds() == pytest.approx(60, abs=0.01)
    assert job == {
        "id": job_id,
        "name": "shop.note",
        "queue": "default",
        "state": "delayed",
        "outcome": None,
        "attempts": 0,
        "errors": 0,
        "releases": 0,
        "interruptions": 0,
        "leased_until": None,
        "retry_until": None,
        "retried_from": None,
        "progress": None,
    }


@pytest.fixture
def in_phoenix(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with monkeypatch.context() as patched:
        patched.setenv("TZ", "America/Phoenix")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("in_phoenix")
def test_displayed_timestamps_do_not_depend_on_the_host_time_zone(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"), delay=3600)

    output = shop.invoke("show", job_id).stdout

    (timestamp,) = re.findall(r"due +(\S+Z) \(in 60 min\)", output)
    due = dt.datetime.fromisoformat(timestamp)
    assert 3500 < (due - dt.datetime.now(dt.UTC)).total_seconds() < 3601


def test_timestamp_beyond_year_9999_is_clamped(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"), delay=9_999 * 365 * 86_400)

    assert shop.json("show", job_id)["due"] == "9999-12-31T23:59:59.000Z"
    assert shop.invoke("list").exit_code == 0


def test_listing_jobs_in_the_failed_state_suggests_the_failed_command(shop: Any) -> None:
    result = shop.invoke("list", "--state", "failed")

    assert result.exit_code == 2
    assert "list them with `flask jobs failed`." in result.stderr


@pytest.mark.parametrize("columns", [60, 80, 200])
def test_tables_fit_the_terminal_and_never_truncate_an_id(
    shop: Any, monkeypatch: pytest.MonkeyPatch, columns: int
) -> None:
    shop.fail(1, queue="q" * 80, error=LONG)
    job_id = shop.dispatch(shop.module.Note("x"), queue="r" * 80)
    monkeypatch.setenv("COLUMNS", str(columns))

    for command in (["status"], ["list"], ["failed"], ["show", job_id]):
        result = shop.invoke(*command)

        assert result.exit_code == 0
        assert max(map(len, result.stdout.splitlines())) <= columns
    assert job_id in shop.invoke("list").stdout


def test_narrow_terminal_shows_names_and_errors_in_full(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    error = "there is no tax rate for the country DR, which is none of the 27 that the table of 2026 has"
    (job_id,) = shop.fail(1, error=error)
    monkeypatch.setenv("COLUMNS", "80")

    _, name_head, _, row, name, *more = shop.invoke("failed").stdout.splitlines()

    assert name_head.startswith("Job ")
    assert row.startswith(f"{job_id}  ")
    assert name.startswith("shop.note ")
    errors = [row.partition("ValueError: ")[2], name.removeprefix("shop.note"), *more]
    assert " ".join(" ".join(errors).split()) == error


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_a_worker_writes_no_line_wider_than_its_terminal(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))
    terminal, end = os.openpty()

    shop.flask("work", "--in-process", "--stop-when-empty", stderr=end)
    os.close(end)
    lines = os.read(terminal, 10_000).decode().splitlines()
    os.close(terminal)

    assert max(map(len, lines)) <= 80
    assert [line for line in lines if line.endswith(f" worker [job:{job_id}]")]
    assert [line for line in lines if line.startswith("    shop.note (queue default, attempt 1) succeeded in ")]


def test_piped_table_is_not_truncated_or_coloured(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    text = "x" * 150
    shop.fail(1, error=text)
    monkeypatch.delenv("COLUMNS", raising=False)

    result = shop.invoke("failed")

    assert text in result.stdout
    assert "\x1b" not in result.stdout


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_ctrl_c_while_waiting_for_the_store_exits_with_130(shop: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(30)
        port = silent.getsockname()[1]
        shop.config["JOBS_CONNECTIONS"] = {"redis": {"url": f"redis://127.0.0.1:{port}/0?socket_timeout=60"}}
        with shop.running("list", "--connection", "redis") as process:
            connection, _ = silent.accept()
            with connection:
                assert connection.recv(1)
                process.send_signal(signal.SIGINT)
                output = process.communicate(timeout=30)

    assert process.returncode == 130
    assert output == ("", "Interrupted.\n")


def test_control_characters_in_error_messages_are_escaped(shop: Any) -> None:
    (job_id,) = shop.fail(1, error="\x1b[2J[bold]gone[/bold]\r")

    for command in (["failed"], ["show", job_id], ["explain", job_id]):
        shown = shop.invoke(*command).stdout
        assert "\\x1b[2J" in shown
        assert "\x1b" not in shown


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_characters_that_the_output_cannot_encode_are_escaped(shop: Any) -> None:
    shop.environment |= {"LC_ALL": "C", "PYTHONIOENCODING": "ascii"}
    failed = shop.dispatch(shop.module.Boom("Müller 漢"))
    shop.dispatch(shop.module.say("Grüße"))

    worker = shop.flask("work", "--in-process", "--stop-when-empty", "--tries", "1")

    assert (worker.returncode, worker.stdout) == (0, "Gr\\xfc\\xdfe\n")
    assert "failed: ValueError: M\\xfcller \\u6f22" in worker.stderr
    for command in (["failed"], ["show", failed], ["explain", failed]):
        shown = shop.app.test_cli_runner(charset="ascii").invoke(jobs_cli, command)
        assert (shown.exit_code, shown.stderr) == (0, "")
        assert "M\\xfcller \\u6f22" in shown.stdout


def test_show_hides_sensitive_fields_of_waiting_and_of_failed_jobs(shop: Any) -> None:
    (failed,) = shop.fail(1, text="hello")
    waiting = shop.dispatch(shop.module.Note("hello", token="secret"))

    for job_id in (failed, waiting):
        assert shop.json("show", job_id)["fields"] == {"text": "'hello'", "token": "[hidden]"}
        output = shop.invoke("show", job_id).output
        assert "hello" in output
        assert "secret" not in output


def test_show_reports_the_lease_of_a_running_job(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))
    shop.reserve()

    document = shop.json("show", job_id)

    assert (document["state"], document["attempts"]) == ("running", 1)
    assert document["leased_until"] > document["pushed_at"]
    assert "running, lease ends in " in shop.invoke("show", job_id).stdout


def test_show_prints_the_traceback_of_a_failed_job(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Boom("no card"))
    assert shop.work("--tries", "1").exit_code == 0

    document = shop.json("show", job_id)

    assert document["state"] == "failed"
    assert document["error"]["type"] == "ValueError"
    assert document["error"]["message"] == "no card"
    assert "raise ValueError(self.text)" in document["error"]["traceback"]
    assert [entry["event"] for entry in document["history"]] == ["error"]
    assert "raise ValueError(self.text)" in shop.invoke("show", job_id).stdout


def test_id_is_accepted_in_upper_case_and_without_hyphens(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))

    assert shop.json("show", job_id.replace("-", "").upper())["id"] == job_id


def test_unique_id_prefix_is_accepted(shop: Any) -> None:
    ids = {
        "waiting": shop.dispatch(shop.module.Note("x"), id="a1b20000-0000-7000-8000-000000000000"),
        "running": shop.dispatch(shop.module.Note("x"), id="a1b30000-0000-7000-8000-000000000000", queue="mail"),
    }
    shop.reserve("mail")
    (failed,) = shop.fail(1, queue="reports")

    assert [shop.json("show", prefix)["id"] for prefix in ("a1b2", "A1B3")] == [ids["waiting"], ids["running"]]
    assert shop.json("explain", failed[:35])["id"] == failed
    too_short = shop.invoke("show", "a1b")
    assert (too_short.exit_code, too_short.stdout) == (1, "")  # too short for a prefix
    assert shop.json("cancel", "a1b2", "--force")["cancelled"] == [ids["waiting"]]
    (retried,) = shop.json("retry", failed[:30])["retried"]
    assert retried["id"] == failed


def test_id_of_a_failed_job_resolves_to_its_successful_retry(shop: Any) -> None:
    (first,) = shop.fail(1)
    (retried,) = shop.json("retry", first)["retried"]
    shop.work()

    assert shop.json("show", first)["id"] == retried["new_id"]
    assert shop.json("explain", first)["id"] == retried["new_id"]


def test_ambiguous_id_prefix_is_rejected_and_changes_nothing(shop: Any) -> None:
    ids = [shop.dispatch(shop.module.Note("x"), id=f"a1b2000{end}-0000-7000-8000-000000000000") for end in "01"]

    result = shop.invoke("cancel", ids[0], "a1b2", "--force")

    assert result.exit_code == 2
    assert f"{ids[0]} and {ids[1]} begin with 'a1b2': use a longer prefix." in " ".join(result.stderr.split())
    assert [job["id"] for job in shop.json("list")["jobs"]] == ids


def test_explain_says_why_a_job_waits(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Boom("no card"))
    assert shop.work("--backoff", "300").exit_code == 0
    shop.invoke("pause", "default")

    document = shop.json("explain", job_id)

    assert document["state"] == "delayed"
    assert document["explanation"] == (
        "Attempt 1 raised an error (ValueError: no card); it is retrying and is due in 5 min, "
        f"and queue 'default' is paused by {ME} until it is resumed; no live worker serves this queue."
    )
    assert [entry["event"] for entry in document["history"]] == ["error"]
    assert shop.invoke("explain", job_id).stdout.splitlines()[1].endswith("delayed by 5 min")


@pytest.mark.parametrize("command", ["show", "explain"])
def test_job_awaiting_a_retry_keeps_only_its_last_traceback(shop: Any, command: str) -> None:
    job_id = shop.dispatch(shop.module.Boom("no card"))
    work = ("work", "--in-process", "--stop-when-empty", "--backoff", "0,300", "--tries", "3")
    assert shop.invoke(*work).exit_code == 0

    first, second = shop.json(command, job_id)["history"]
    output = shop.invoke(command, job_id).stdout

    assert (first["traceback"], second["reason"]) == ("", "ValueError: no card")
    assert second["traceback"].splitlines()[0] == "Traceback (most recent call last):"
    assert "shop.py" in second["traceback"].splitlines()[1]
    assert output.endswith(f"\n\n{second['traceback']}\n")


@pytest.mark.parametrize("command", ["show", "explain"])
@pytest.mark.parametrize(
    ("unknown", "message"),
    [
        (UNKNOWN, f"There is no job '{UNKNOWN}' on connection 'database'"),
        ("nonsense", "'nonsense' is neither an id nor a schedule on connection 'database'."),
    ],
)
def test_unknown_id_exits_with_1_and_a_message(shop: Any, command: str, unknown: str, message: str) -> None:
    result = shop.invoke(command, unknown, "--json")

    assert (result.exit_code, result.stdout) == (1, "")
    assert message in result.stderr


@pytest.mark.parametrize(
    "command", [["status"], ["workers"], ["list"], ["failed"], ["clear", "--force"], ["pause", "q"]]
)
def test_unsupported_command_names_the_connection_and_driver(shop: Any, command: list[str]) -> None:
    result = shop.invoke(*command, "--connection", "sync")

    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.startswith("Error: The connection 'sync' (driver 'sync') cannot ")


def test_the_usage_error_for_an_unknown_connection_lists_the_known_connections(shop: Any) -> None:
    result = shop.invoke("status", "--connection", "redis7")

    assert result.exit_code == 2
    assert "There is no connection 'redis7'; the choices are database, redis, sync" in result.stderr


def test_app_without_jobs_gets_a_hint_to_call_init_app(shop: Any) -> None:
    result = shop.module.create_bare().test_cli_runner().invoke(jobs_cli, ["status"])

    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == "Error: The app 'bare' has no Jobs: call jobs.init_app(app) in its factory.\n"


@pytest.mark.ci
def test_a_list_of_large_jobs_is_read_page_by_page(shop: Any) -> None:
    shop.fail(80, text="x" * 500_000)
    shop.invoke("failed", "--limit", "1")

    tracemalloc.start()
    document = shop.json("failed", "--limit", "80")
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert len(document["failed"]) == 80
    assert peak < 25_000_000
