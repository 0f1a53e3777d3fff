from __future__ import annotations

import contextlib
import datetime as dt
import io
import json
import os
import pty
import signal
import sqlite3
import subprocess
from collections.abc import Sequence
from typing import Any

import pytest
from click.testing import Result

from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Counters, ErrorRecord, Fail

UNKNOWN = "01890000-0000-7000-8000-000000000000"


def failed_ids(shop: Any) -> list[str]:
    return [job["id"] for job in reversed(shop.json("failed", "--limit", "10000")["failed"])]


def waiting(shop: Any) -> list[dict[str, Any]]:
    return list(shop.json("list", "--limit", "10000")["jobs"])


class Terminal(io.BytesIO):
    """A stdin that claims to be a terminal, for in-process commands."""

    def isatty(self) -> bool:
        return True


def on_terminal(shop: Any, answer: str, *arguments: str) -> Result:
    """Run the command with a terminal as stdin, and type `answer` at the prompt."""
    result: Result = shop.app.test_cli_runner().invoke(jobs_cli, arguments, input=Terminal(f"{answer}\n".encode()))
    return result


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_ctrl_c_at_the_prompt_exits_with_130_and_deletes_nothing(shop: Any) -> None:
    ids = shop.fail(1)
    ours, theirs = pty.openpty()
    try:
        with shop.running("flush", stdin=theirs) as process:
            output = ""
            while "Continue?" not in output:
                output += process.stderr.read(1)
            # Python defers a signal that arrives after the prompt is printed but before the read starts, so resend it.
            for _ in range(4):
                process.send_signal(signal.SIGINT)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(5)
                    break
            assert process.returncode == 130
    finally:
        os.close(ours)
        os.close(theirs)

    assert failed_ids(shop) == ids


def read_json_start(process: subprocess.Popen[str]) -> str:
    """Read the JSON output up to its first item. By then, the first chunk has been processed."""
    assert process.stdout is not None
    return "".join(process.stdout.readline() for _ in range(3))


def test_the_failed_command_paginates_newest_first(shop: Any) -> None:
    ids = shop.fail(45)

    first = shop.json("failed", "--limit", "30")["failed"]
    rest = shop.json("failed", "--before", str(first[-1]["position"]))["failed"]

    assert [job["id"] for job in first + rest] == ids[::-1]
    assert (
        shop.invoke("failed", "--limit", "30").stdout.splitlines()[-1]
        == f"For more: --before {ids and first[-1]['position']}"
    )


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_the_failed_command_suggests_next_steps_only_on_a_terminal(shop: Any) -> None:
    shop.fail(1)
    terminal, end = pty.openpty()

    shop.flask("failed", stdout=end)
    os.close(end)
    shown = " ".join(os.read(terminal, 10_000).decode().split())
    os.close(terminal)

    assert "`flask jobs explain ID`" in shown
    assert "`flask jobs retry ID`" in shown
    assert "flask jobs" not in shop.flask("failed").stdout


def test_the_failed_command_filters_by_queue_and_name(shop: Any) -> None:
    mail = shop.fail(2, queue="mail")
    shop.fail(1)

    assert [job["id"] for job in shop.json("failed", "--queue", "mail")["failed"]] == mail[::-1]
    assert len(shop.json("failed", "--name", "shop.note")["failed"]) == 3
    assert shop.json("failed", "--name", "shop.boom")["failed"] == []


def test_a_listed_failed_job_has_stable_keys(shop: Any) -> None:
    (job_id,) = shop.fail(1, error="broken")

    (job,) = shop.json("failed")["failed"]

    assert job.pop("failed_at") >= job.pop("pushed_at")
    assert job == {
        "id": job_id,
        "name": "shop.note",
        "queue": "default",
        "state": "failed",
        "outcome": "failed",
        "attempts": 1,
        "errors": 1,
        "releases": 0,
        "interruptions": 0,
        "position": job["position"],
        "retried_from": None,
        "hook": "pending",
        "error": {"type": "builtins.ValueError", "message": "broken"},
    }


def test_retry_creates_a_new_job_that_references_the_old_one(shop: Any) -> None:
    old, other = shop.fail(2)

    (pair,) = shop.json("retry", old)["retried"]

    (job,) = waiting(shop)
    assert pair == {"id": old, "new_id": job["id"]}
    assert (job["retried_from"], job["attempts"], job["state"]) == (old, 0, "ready")
    assert failed_ids(shop) == [other]


def test_retrying_twice_is_an_error_that_names_the_new_id(shop: Any) -> None:
    (old,) = shop.fail(1)
    (pair,) = shop.json("retry", old)["retried"]

    again = shop.invoke("retry", old)

    assert again.exit_code == 1
    assert again.stderr == (
        f"Error: No failed job has the id '{old}' on connection 'database': "
        f"it failed and was retried as {pair['new_id']}.\n"
    )


def test_retrying_a_waiting_job_suggests_run_now(shop: Any) -> None:
    waiting_job = shop.dispatch(shop.module.Note("x"), delay=60)

    result = shop.invoke("retry", waiting_job)

    assert result.exit_code == 1
    assert f"it is still queued, and `flask jobs run-now {waiting_job}` runs it immediately" in result.stderr


def test_a_retried_job_runs(shop: Any) -> None:
    (old,) = shop.fail(1, text="at last")

    output = shop.invoke("retry", old).stdout
    shop.work()

    assert output.splitlines()[0].startswith(f"{old} -> ")
    assert shop.notes == ["at last"]


@pytest.mark.parametrize("unknown", [UNKNOWN, "nonsense"])
def test_retry_reports_an_unknown_id_and_retries_the_rest(shop: Any, unknown: str) -> None:
    first, second = shop.fail(2)

    document = shop.json("retry", first, unknown, second, exit_code=1)

    assert [pair["id"] for pair in document["retried"]] == [first, second]
    assert (document["unknown"], document["interrupted"]) == ([unknown], False)
    assert failed_ids(shop) == []
    assert f"No failed job has the id '{unknown}'" in shop.invoke("retry", unknown).stderr


@pytest.mark.parametrize(
    ("arguments", "queues"),
    [
        (["all"], ["default", "mail"]),
        (["--all"], ["default", "mail"]),
        (["--all", "--queue", "mail"], ["mail"]),
        (["--queue", "mail"], ["mail"]),
        (["all", "--queue", "mail", "--name", "shop.note"], ["mail"]),
        (["--name", "shop.boom"], []),
    ],
)
def test_retry_all_filters_by_queue_and_name(shop: Any, arguments: list[str], queues: list[str]) -> None:
    shop.fail(1)
    shop.fail(1, queue="mail")

    shop.invoke("retry", *arguments)

    assert [job["queue"] for job in waiting(shop)] == queues


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["all", UNKNOWN],
        ["--all", UNKNOWN],
        [UNKNOWN, "--queue", "mail"],
        ["--queue", "a:b"],
        [UNKNOWN, "--name", "x"],
    ],
)
def test_retry_rejects_ambiguous_or_invalid_arguments(shop: Any, arguments: list[str]) -> None:
    shop.fail(1)

    assert shop.invoke("retry", *arguments).exit_code == 2
    assert waiting(shop) == []


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_interrupted_retry_all_can_be_resumed(shop: Any) -> None:
    ids = shop.fail(2_500)

    # A chunk's output exceeds the pipe buffer, so the signal arrives while the command is still in its first chunk.
    with shop.running("retry", "all") as process:
        first = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        lines = [first, *process.stdout]
        assert process.wait(20) == 130
    second = shop.json("retry", "all")

    retried_first = [line.split(" -> ")[0] for line in lines[:-1]]
    assert lines[-1] == "1,000 retried.\n"
    assert retried_first + [pair["id"] for pair in second["retried"]] == ids
    assert sorted(job["retried_from"] for job in waiting(shop)) == sorted(ids)
    assert failed_ids(shop) == []


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_retry_all_skips_jobs_that_fail_while_it_runs(shop: Any) -> None:
    shop.fail(1_500)

    with shop.running("retry", "all", "--json") as process:
        read_json_start(process)
        (late,) = shop.fail(1, queue="late")
        process.stdout.read()
        progress = process.stderr.read()
        assert process.wait(20) == 0

    assert failed_ids(shop) == [late]
    assert progress == "1,000 of 1,500 failed jobs retried …\n"


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_interrupted_retry_still_prints_valid_json(shop: Any) -> None:
    shop.fail(1_500)

    with shop.running("retry", "all", "--json") as process:
        first = read_json_start(process)
        process.send_signal(signal.SIGINT)
        document = json.loads(first + process.stdout.read())
        assert process.wait(20) == 130

    assert len(document["retried"]) == 1_000
    assert document["interrupted"] is True


def test_retry_prints_valid_json_if_the_store_fails_midway(shop: Any) -> None:
    (first,) = shop.fail(1)
    (other,) = shop.fail(1)
    with sqlite3.connect(shop.folder / "shop.sqlite") as connection:
        connection.execute(
            f"CREATE TRIGGER full BEFORE DELETE ON flask_jobs_failed WHEN old.id = '{other}' "
            "BEGIN SELECT RAISE(ABORT, 'database or disk is full'); END"
        )
    connection.close()

    result = shop.invoke("retry", first, other, "--json")

    assert result.exit_code == 1
    assert [pair["id"] for pair in json.loads(result.stdout)["retried"]] == [first]
    assert failed_ids(shop) == [other]


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_retry_spread_spaces_jobs_evenly_even_after_an_interruption(shop: Any) -> None:
    old = shop.fail(1_500)

    with shop.running("retry", "all", "--spread", "10m") as process:
        process.stdout.readline()
        process.send_signal(signal.SIGINT)
        process.stdout.read()
        assert process.wait(20) == 130
    interrupted = waiting(shop)
    shop.invoke("retry", "--queue", "default", "--spread", "3 min")

    def due_offsets(jobs: list[dict[str, Any]]) -> list[float]:
        timestamps = sorted(dt.datetime.fromisoformat(job["due"]).timestamp() for job in jobs)
        return [due - timestamps[0] for due in timestamps]

    found = waiting(shop)
    rest = [job for job in found if job["id"] not in {job["id"] for job in interrupted}]
    assert sorted(job["retried_from"] for job in found) == sorted(old)
    assert due_offsets(interrupted) == pytest.approx([0.4 * index for index in range(1_000)], abs=0.01)
    assert due_offsets(rest) == pytest.approx([0.36 * index for index in range(500)], abs=0.01)


@pytest.mark.parametrize(
    "arguments",
    [
        [UNKNOWN, "--spread", "10m"],
        ["--all", "--spread", "soon"],
        ["--all", "--spread", "-1"],
        ["--all", "--field", "text=x"],
        [UNKNOWN, UNKNOWN, "--field", "text=x"],
        [UNKNOWN, "--field", "text"],
        [UNKNOWN, "--json-fields", "["],
    ],
)
def test_retry_rejects_invalid_spread_and_field_options(shop: Any, arguments: list[str]) -> None:
    assert shop.invoke("retry", *arguments).exit_code == 2


def test_retry_with_changes_preserves_hidden_fields(shop: Any) -> None:
    (old,) = shop.fail(1, text="wrong")

    (pair,) = shop.json("retry", old, "--field", "text=right", "--why", "typo")["retried"]
    details = shop.json("show", pair["new_id"])
    with shop.driver() as driver:
        body = driver.find(pair["new_id"]).envelope.body
    shop.work()

    assert (pair["id"], details["retried_from"], failed_ids(shop)) == (old, old, [])
    assert details["fields"] == {"text": "'right'", "token": "[hidden]"}
    assert '"token":"secret"' in body
    assert shop.notes == ["right"]
    entry = shop.json("log")["actions"][0]
    assert (entry["subject"], entry["why"]) == (f"job {old}, with changed text", "typo")


@pytest.mark.parametrize(
    ("field", "problem"),
    [
        ("txt=x", "shop.parcel has no field 'txt'. It has day"),
        ("day=soon", "The field 'day' of shop.parcel takes a date"),
    ],
)
def test_retry_rejects_an_unknown_field_or_invalid_value(shop: Any, field: str, problem: str) -> None:
    job_id = shop.dispatch(shop.module.parcel(day=dt.date(2030, 3, 1)))
    with shop.driver() as driver:
        error = ErrorRecord("builtins.ValueError", "broken", "")
        driver.settle([Fail(each, error, Counters(attempts=1)) for each in shop.reserve()])

    result = shop.invoke("retry", job_id, "--field", field)

    assert (result.exit_code, result.stdout, failed_ids(shop)) == (1, "", [job_id])
    assert problem in result.stderr


def test_retry_can_set_an_argument_that_was_left_at_its_default(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.parcel(postcode="01234"))
    with shop.driver() as driver:
        error = ErrorRecord("builtins.ValueError", "broken", "")
        driver.settle([Fail(each, error, Counters(attempts=1)) for each in shop.reserve()])

    shop.json("retry", job_id, "--field", "count=2")
    shop.work()

    assert shop.notes == ["postcode='01234' count=2"]


def add_language(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a deploy that adds a field to `Note` without raising its version."""

    def init(self: Any, text: str, language: str) -> None:
        self.text, self.language = text, language

    monkeypatch.setattr(shop.module.Note, "__init__", init)
    monkeypatch.setattr(shop.module.Note, "handle", lambda self: shop.module.note(self.language))


UPCAST = (
    "If the job was stored before Note took 'language', set version = 2 in the class and register an upcaster with "
    "@jobs.upcast('shop.note', 1)."
)


def test_error_for_a_stored_job_that_lacks_a_new_field_suggests_an_upcaster(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))
    add_language(shop, monkeypatch)

    log = shop.work().stderr

    assert UPCAST in log
    assert UPCAST in shop.invoke("explain", job_id).stdout


def test_retry_with_a_newly_added_field_suggests_an_upcaster(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    (job_id,) = shop.fail(1)
    add_language(shop, monkeypatch)

    newer = shop.invoke("retry", job_id, "--field", "language=sv").stderr
    misspelt = shop.invoke("retry", job_id, "--field", "txt=y").stderr

    assert newer == f"Error: The stored job shop.note has no field 'language'. It has text, token. {UPCAST}\n"
    assert misspelt == "Error: The stored job shop.note has no field 'txt'. It has text, token.\n"


@pytest.mark.parametrize("workflow", ["chain", "batch"])
def test_chain_link_or_batch_member_cannot_be_retried_with_changes(shop: Any, workflow: str) -> None:
    module = shop.module
    with shop.app.app_context():
        match workflow:
            case "chain":
                module.jobs.chain([module.Note("a"), module.Note("b")])
            case "batch":
                module.jobs.batch([module.Note("a")])
    (reserved,) = shop.reserve()
    with shop.driver() as driver:
        driver.settle([Fail(reserved, ErrorRecord("builtins.ValueError", "broken", ""), Counters(attempts=1))])
    job_id = reserved.envelope.id

    result = shop.invoke("retry", job_id, "--field", "text=x")

    assert result.exit_code == 1
    assert f"belongs to a {workflow}" in result.stderr
    assert failed_ids(shop) == [job_id]


def test_filtered_retry_reports_when_nothing_matches(shop: Any) -> None:
    shop.fail(1)

    for options in (["--name", "nosuch"], ["all", "--queue", "nosuch"]):
        result = shop.invoke("retry", *options)

        assert (result.exit_code, result.output) == (0, "No failed job matches.\n")


def test_confirmation_counts_only_existing_jobs(shop: Any) -> None:
    (failed,), waiting_id = shop.fail(1), shop.dispatch(shop.module.Note("x"))

    forget, cancel = shop.invoke("forget", UNKNOWN, failed), shop.invoke("cancel", UNKNOWN, waiting_id)

    assert "This would delete 1 failed job from" in forget.stderr
    assert "This would delete 1 queued job from" in cancel.stderr


def test_forget_reports_unknown_ids_and_deletes_the_rest(shop: Any) -> None:
    first, second, third = shop.fail(3)

    document = shop.json("forget", first, UNKNOWN, "nonsense", third, "--force", exit_code=1)

    assert document == {"connection": "database", "forgotten": [first, third], "unknown": [UNKNOWN, "nonsense"]}
    assert failed_ids(shop) == [second]


def test_flush_deletes_all_failed_jobs(shop: Any) -> None:
    shop.fail(3)
    shop.fail(1, queue="mail")

    assert shop.json("flush", "--queue", "mail", "--force")["flushed"] == 1
    assert shop.json("flush", "--force") == {"connection": "database", "flushed": 3, "interrupted": False}
    assert failed_ids(shop) == []


@pytest.mark.parametrize("option", [["--hours", "1"], ["--older-than", "3600"]])
def test_flush_keeps_recent_failures(shop: Any, option: list[str]) -> None:
    ids = shop.fail(2)

    assert shop.json("flush", *option, "--force")["flushed"] == 0
    assert failed_ids(shop) == ids


def test_flush_deletes_in_chunks_and_reports_progress(shop: Any) -> None:
    shop.fail(1_200)

    result = shop.invoke("flush", "--force")

    assert result.stdout == "1,200 failed jobs deleted.\n"
    assert result.stderr == "1,000 failed jobs deleted …\n"


@pytest.mark.parametrize("options", [["--hours", "1", "--older-than", "1"], ["--hours", "-1"], ["--hours", "nan"]])
def test_flush_rejects_an_invalid_age(shop: Any, options: list[str]) -> None:
    assert shop.invoke("flush", "--force", *options).exit_code == 2


DESTRUCTIVE_COMMANDS: Sequence[Sequence[str]] = [["flush"], ["forget", "{failed}"], ["clear"], ["cancel", "{waiting}"]]


def prepare_command(shop: Any, command: Sequence[str]) -> list[str]:
    (failed,) = shop.fail(1)
    job_id = shop.dispatch(shop.module.Note("x"))
    return [part.format(failed=failed, waiting=job_id) for part in command]


@pytest.mark.parametrize("command", DESTRUCTIVE_COMMANDS)
def test_destructive_commands_require_force_without_a_terminal(shop: Any, command: Sequence[str]) -> None:
    result = shop.invoke(*prepare_command(shop, command))

    assert (result.exit_code, result.stdout) == (1, "")
    assert "Cannot prompt without a terminal: add --force to skip confirmation." in result.stderr
    assert (len(failed_ids(shop)), len(waiting(shop))) == (1, 1)


@pytest.mark.parametrize("command", DESTRUCTIVE_COMMANDS)
def test_declining_the_prompt_is_not_an_error(shop: Any, command: Sequence[str]) -> None:
    result = on_terminal(shop, "n", *prepare_command(shop, command), "--json")

    document = json.loads(result.stdout)
    assert result.exit_code == 0
    assert not any(document.get(key) for key in ("flushed", "forgotten", "cleared", "cancelled"))
    assert "Continue? [y/N]" in result.stderr
    assert (len(failed_ids(shop)), len(waiting(shop))) == (1, 1)


def test_confirming_the_prompt_deletes_and_keeps_stdout_valid_json(shop: Any) -> None:
    result = on_terminal(shop, "y", *prepare_command(shop, ["clear"]), "--json")

    assert result.exit_code == 0
    assert json.loads(result.stdout)["cleared"] == 1
    assert (len(failed_ids(shop)), waiting(shop)) == (1, [])
