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
    """What is typed, for a command in this process."""

    def isatty(self) -> bool:
        return True


def on_terminal(shop: Any, answer: str, *arguments: str) -> Result:
    """The command with a terminal as its stdin, on which the answer is typed."""
    result: Result = shop.app.test_cli_runner().invoke(jobs_cli, arguments, input=Terminal(f"{answer}\n".encode()))
    return result


def test_ctrl_c_at_a_question_is_an_interruption_and_destroys_nothing(shop: Any) -> None:
    ids = shop.fail(1)
    ours, theirs = pty.openpty()
    try:
        with shop.running("flush", stdin=theirs) as process:
            said = ""
            while "Continue?" not in said:
                said += process.stderr.read(1)
            # Between the question and the reading of its answer Python only takes note of a signal.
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


def opening(process: subprocess.Popen[str]) -> str:
    """What a document begins with, up to its first item: by then the first portion is done."""
    assert process.stdout is not None
    return "".join(process.stdout.readline() for _ in range(3))


def test_failed_lists_the_newest_first_in_pages(shop: Any) -> None:
    ids = shop.fail(45)

    first = shop.json("failed", "--limit", "30")["failed"]
    rest = shop.json("failed", "--before", str(first[-1]["position"]))["failed"]

    assert [job["id"] for job in first + rest] == ids[::-1]
    assert (
        shop.invoke("failed", "--limit", "30").stdout.splitlines()[-1]
        == f"For more: --before {ids and first[-1]['position']}"
    )


def test_failed_names_the_next_commands_on_a_terminal_only(shop: Any) -> None:
    shop.fail(1)
    terminal, end = pty.openpty()

    shop.flask("failed", stdout=end)
    os.close(end)
    shown = " ".join(os.read(terminal, 10_000).decode().split())
    os.close(terminal)

    assert "`flask jobs explain ID`" in shown
    assert "`flask jobs retry ID`" in shown
    assert "flask jobs" not in shop.flask("failed").stdout


def test_failed_shows_only_the_queue_and_name_that_are_asked_for(shop: Any) -> None:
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
        "attempts": 1,
        "errors": 1,
        "releases": 0,
        "interruptions": 0,
        "position": job["position"],
        "retried_from": None,
        "hook": "pending",
        "error": {"type": "builtins.ValueError", "message": "broken"},
    }


def test_retry_gives_a_new_id_that_names_the_old_one(shop: Any) -> None:
    old, other = shop.fail(2)

    (pair,) = shop.json("retry", old)["retried"]

    (job,) = waiting(shop)
    assert pair == {"id": old, "new_id": job["id"]}
    assert (job["retried_from"], job["attempts"], job["state"]) == (old, 0, "ready")
    assert failed_ids(shop) == [other]


def test_a_job_that_was_retried_already_is_named_by_its_new_id(shop: Any) -> None:
    (old,) = shop.fail(1)
    (pair,) = shop.json("retry", old)["retried"]

    again = shop.invoke("retry", old)

    assert again.exit_code == 1
    assert again.stderr == (
        f"Error: No failed job has the id '{old}' on connection 'database': "
        f"it failed and was retried as {pair['new_id']}.\n"
    )


def test_retrying_a_job_that_waits_for_its_next_attempt_says_how_to_run_it_now(shop: Any) -> None:
    waiting_job = shop.dispatch(shop.module.Note("x"), delay=60)

    refused = shop.invoke("retry", waiting_job)

    assert refused.exit_code == 1
    assert f"it is still waiting, and `flask jobs run-now {waiting_job}` runs it immediately" in refused.stderr


def test_a_retried_job_runs(shop: Any) -> None:
    (old,) = shop.fail(1, text="at last")

    said = shop.invoke("retry", old).stdout
    shop.work()

    assert said.splitlines()[0].startswith(f"{old} -> ")
    assert shop.notes == ["at last"]


@pytest.mark.parametrize("unknown", [UNKNOWN, "nonsense"])
def test_retry_does_the_rest_beside_an_unknown_id(shop: Any, unknown: str) -> None:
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
def test_retry_takes_all_of_a_queue_or_name(shop: Any, arguments: list[str], queues: list[str]) -> None:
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
def test_retry_refuses_what_is_not_clear(shop: Any, arguments: list[str]) -> None:
    shop.fail(1)

    assert shop.invoke("retry", *arguments).exit_code == 2
    assert waiting(shop) == []


def test_a_retry_of_all_that_is_interrupted_goes_on_with_the_rest(shop: Any) -> None:
    ids = shop.fail(2_500)

    # A pipe holds fewer lines than a portion has, so the command is within its first portion when the signal comes.
    with shop.running("retry", "all") as process:
        first = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        lines = [first, *process.stdout]
        assert process.wait(20) == 130
    second = shop.json("retry", "all")

    begun = [line.split(" -> ")[0] for line in lines[:-1]]
    assert lines[-1] == "1,000 retried.\n"
    assert begun + [pair["id"] for pair in second["retried"]] == ids
    assert sorted(job["retried_from"] for job in waiting(shop)) == sorted(ids)
    assert failed_ids(shop) == []


def test_a_retry_of_all_leaves_alone_what_fails_meanwhile(shop: Any) -> None:
    shop.fail(1_500)

    with shop.running("retry", "all", "--json") as process:
        opening(process)
        (late,) = shop.fail(1, queue="late")
        process.stdout.read()
        progress = process.stderr.read()
        assert process.wait(20) == 0

    assert failed_ids(shop) == [late]
    assert progress == "1,000 of 1,500 failed jobs retried …\n"


def test_an_interrupted_retry_still_prints_a_whole_document(shop: Any) -> None:
    shop.fail(1_500)

    with shop.running("retry", "all", "--json") as process:
        first = opening(process)
        process.send_signal(signal.SIGINT)
        document = json.loads(first + process.stdout.read())
        assert process.wait(20) == 130

    assert len(document["retried"]) == 1_000
    assert document["interrupted"] is True


def test_a_document_is_whole_even_if_the_store_fails_half_way(shop: Any) -> None:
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


def test_a_spread_retry_is_due_evenly_over_its_time_also_after_an_interruption(shop: Any) -> None:
    old = shop.fail(1_500)

    with shop.running("retry", "all", "--spread", "10m") as process:
        process.stdout.readline()
        process.send_signal(signal.SIGINT)
        process.stdout.read()
        assert process.wait(20) == 130
    interrupted = waiting(shop)
    shop.invoke("retry", "--queue", "default", "--spread", "3 min")

    def dues(jobs: list[dict[str, Any]]) -> list[float]:
        instants = sorted(dt.datetime.fromisoformat(job["due"]).timestamp() for job in jobs)
        return [due - instants[0] for due in instants]

    found = waiting(shop)
    rest = [job for job in found if job["id"] not in {job["id"] for job in interrupted}]
    assert sorted(job["retried_from"] for job in found) == sorted(old)
    assert dues(interrupted) == pytest.approx([0.4 * place for place in range(1_000)], abs=0.01)
    assert dues(rest) == pytest.approx([0.36 * place for place in range(500)], abs=0.01)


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
def test_a_retry_refuses_a_spread_of_one_job_and_changes_of_many(shop: Any, arguments: list[str]) -> None:
    assert shop.invoke("retry", *arguments).exit_code == 2


def test_a_job_is_retried_with_changes_and_its_hidden_fields_keep_their_values(shop: Any) -> None:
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
def test_a_change_that_the_job_does_not_allow_is_refused_with_a_sentence(shop: Any, field: str, problem: str) -> None:
    job_id = shop.dispatch(shop.module.parcel(day=dt.date(2030, 3, 1)))
    with shop.driver() as driver:
        error = ErrorRecord("builtins.ValueError", "broken", "")
        driver.settle([Fail(each, error, Counters(attempts=1)) for each in shop.reserve()])

    result = shop.invoke("retry", job_id, "--field", field)

    assert (result.exit_code, result.stdout, failed_ids(shop)) == (1, "", [job_id])
    assert problem in result.stderr


def test_an_argument_that_a_task_got_by_default_can_be_given_at_a_retry(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.parcel(postcode="01234"))
    with shop.driver() as driver:
        error = ErrorRecord("builtins.ValueError", "broken", "")
        driver.settle([Fail(each, error, Counters(attempts=1)) for each in shop.reserve()])

    shop.json("retry", job_id, "--field", "count=2")
    shop.work()

    assert shop.notes == ["postcode='01234' count=2"]


def add_language(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Deploy a `Note` with a new field, without a new version."""

    def make(self: Any, text: str, language: str) -> None:
        self.text, self.language = text, language

    monkeypatch.setattr(shop.module.Note, "__init__", make)
    monkeypatch.setattr(shop.module.Note, "handle", lambda self: shop.module.note(self.language))


UPCAST = (
    "If the job was stored before Note took 'language', set version = 2 in the class and register an upcaster with "
    "@jobs.upcast('shop.note', 1)."
)


def test_a_job_that_fails_for_want_of_a_new_field_says_how_to_add_it(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))
    add_language(shop, monkeypatch)

    log = shop.work().stderr

    assert UPCAST in log
    assert UPCAST in shop.invoke("explain", job_id).stdout


def test_a_retry_with_a_field_that_is_newer_than_the_job_says_how_to_add_it(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    (job_id,) = shop.fail(1)
    add_language(shop, monkeypatch)

    newer = shop.invoke("retry", job_id, "--field", "language=sv").stderr
    misspelt = shop.invoke("retry", job_id, "--field", "txt=y").stderr

    assert newer == f"Error: The stored job shop.note has no field 'language'. It has text, token. {UPCAST}\n"
    assert misspelt == "Error: The stored job shop.note has no field 'txt'. It has text, token.\n"


@pytest.mark.parametrize("place", ["chain", "batch"])
def test_a_job_whose_place_a_new_one_cannot_take_is_not_retried_with_changes(shop: Any, place: str) -> None:
    module = shop.module
    with shop.app.app_context():
        match place:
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
    assert f"belongs to a {place}" in result.stderr
    assert failed_ids(shop) == [job_id]


def test_a_retry_of_all_that_matches_says_if_nothing_does(shop: Any) -> None:
    shop.fail(1)

    for options in (["--name", "nosuch"], ["all", "--queue", "nosuch"]):
        result = shop.invoke("retry", *options)

        assert (result.exit_code, result.output) == (0, "No failed job matches.\n")


def test_what_is_asked_is_asked_of_the_jobs_that_are_there(shop: Any) -> None:
    (failed,), waiting_one = shop.fail(1), shop.dispatch(shop.module.Note("x"))

    forget, cancel = shop.invoke("forget", UNKNOWN, failed), shop.invoke("cancel", UNKNOWN, waiting_one)

    assert "This would delete 1 failed job from" in forget.stderr
    assert "This would delete 1 waiting job from" in cancel.stderr


def test_forget_deletes_and_does_the_rest_beside_an_unknown_id(shop: Any) -> None:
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
def test_flush_spares_what_has_failed_of_late(shop: Any, option: list[str]) -> None:
    ids = shop.fail(2)

    assert shop.json("flush", *option, "--force")["flushed"] == 0
    assert failed_ids(shop) == ids


def test_flush_deletes_in_portions_and_tells_how_far_it_is(shop: Any) -> None:
    shop.fail(1_200)

    result = shop.invoke("flush", "--force")

    assert result.stdout == "1,200 failed jobs deleted.\n"
    assert result.stderr == "1,000 failed jobs deleted …\n"


@pytest.mark.parametrize("options", [["--hours", "1", "--older-than", "1"], ["--hours", "-1"], ["--hours", "nan"]])
def test_flush_refuses_a_time_that_is_none(shop: Any, options: list[str]) -> None:
    assert shop.invoke("flush", "--force", *options).exit_code == 2


DESTROYING: Sequence[Sequence[str]] = [["flush"], ["forget", "{failed}"], ["clear"], ["cancel", "{waiting}"]]


def prepared(shop: Any, command: Sequence[str]) -> list[str]:
    (failed,) = shop.fail(1)
    job_id = shop.dispatch(shop.module.Note("x"))
    return [part.format(failed=failed, waiting=job_id) for part in command]


@pytest.mark.parametrize("command", DESTROYING)
def test_what_destroys_refuses_where_there_is_no_terminal(shop: Any, command: Sequence[str]) -> None:
    result = shop.invoke(*prepared(shop, command))

    assert (result.exit_code, result.stdout) == (1, "")
    assert "Cannot prompt without a terminal: add --force to skip confirmation." in result.stderr
    assert (len(failed_ids(shop)), len(waiting(shop))) == (1, 1)


@pytest.mark.parametrize("command", DESTROYING)
def test_no_is_an_answer_and_not_an_error(shop: Any, command: Sequence[str]) -> None:
    result = on_terminal(shop, "n", *prepared(shop, command), "--json")

    document = json.loads(result.stdout)
    assert result.exit_code == 0
    assert not any(document.get(key) for key in ("flushed", "forgotten", "cleared", "cancelled"))
    assert "Continue? [y/N]" in result.stderr
    assert (len(failed_ids(shop)), len(waiting(shop))) == (1, 1)


def test_what_destroys_goes_on_after_yes_and_keeps_stdout_for_its_answer(shop: Any) -> None:
    result = on_terminal(shop, "y", *prepared(shop, ["clear"]), "--json")

    assert result.exit_code == 0
    assert json.loads(result.stdout)["cleared"] == 1
    assert (len(failed_ids(shop)), waiting(shop)) == (1, [])
