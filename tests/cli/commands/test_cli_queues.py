from __future__ import annotations

from typing import Any

import pytest

from flask_jobs import queue_paused, queue_resumed
from flask_jobs.operations.notes.heartbeats import SupervisorHeartbeat, SupervisorReport
from tests.support.processes import wait_until

UNKNOWN = "01890000-0000-7000-8000-000000000000"

INVALID_NAMES = ["a:b", "a b", "名前", "u\u0308ni", "\u00fcni", "x" * 81, "", "*", "{x}", "a ", "a\n"]


@pytest.mark.parametrize(
    "command",
    [
        ["list", "--queue"],
        ["failed", "--queue"],
        ["retry", "--queue"],
        ["flush", "--force", "--queue"],
        ["dispatch", "shop.note", "--field", "text=x", "--queue"],
        ["pause"],
        ["resume"],
    ],
)
def test_commands_reject_invalid_queue_names(shop: Any, command: list[str]) -> None:
    takes_several = command[0] in ("list", "failed", "retry", "flush")
    for name in [*INVALID_NAMES, *(["a,b c", "a,"] if takes_several else ["a,b"])]:
        result = shop.invoke(*command, name)

        assert result.exit_code == 2
        assert "is not a valid queue name" in result.stderr
    assert shop.json("list")["jobs"] == []


@pytest.mark.parametrize("command", [["work", "--once", "--queue"], ["clear", "--force", "--queue"], ["clear"]])
def test_queue_lists_reject_invalid_queue_names(shop: Any, command: list[str]) -> None:
    for name in INVALID_NAMES:
        # Whitespace around the commas of a list is ignored.
        if name.strip() == name and (command[0], name) != ("work", "*"):
            result = shop.invoke(*command, f"default,{name}")

            assert result.exit_code == 2
            assert "is not a valid queue name" in result.stderr


def test_queue_names_are_case_sensitive(shop: Any) -> None:
    shop.invoke("dispatch", "shop.note", "--field", "text=large", "--queue", "A.b")
    shop.invoke("dispatch", "shop.note", "--field", "text=small", "--queue", "a.b")

    assert shop.work("--queue", "A.b").exit_code == 0
    assert shop.notes == ["large"]


def test_clear_empties_one_queue_and_keeps_running_jobs(shop: Any) -> None:
    running = shop.dispatch(shop.module.Note("x"))
    shop.reserve()
    shop.dispatch(shop.module.Note("x"))
    shop.dispatch(shop.module.Note("x"), delay=60)
    other = shop.dispatch(shop.module.Note("x"), queue="mail")

    document = shop.json("clear", "--force")

    assert document == {
        "connection": "database",
        "queue": "default",
        "cleared": 2,
        "queues": [{"queue": "default", "cleared": 2}],
        "interrupted": False,
    }
    assert [job["id"] for job in shop.json("list")["jobs"]] == [running, other]


def test_clear_uses_the_singular_for_one_job(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"))

    unconfirmed = shop.invoke("clear")
    done = shop.invoke("clear", "--force")

    assert "would delete 1 queued job from queue 'default'" in unconfirmed.stderr
    assert done.stdout == "1 job deleted from queue default.\n"


def test_clear_deletes_in_chunks_and_reports_progress(shop: Any) -> None:
    with shop.app.app_context():
        shop.module.jobs.dispatch_many([shop.module.Note("x")] * 1_200, queue="mail")

    result = shop.invoke("clear", "--queue", "mail", "--force")

    assert result.stdout == "1,200 jobs deleted from queue mail.\n"
    assert result.stderr == "1,000 jobs deleted …\n"


def test_clear_takes_the_queue_as_an_argument_or_an_option_but_not_both(shop: Any) -> None:
    kept = shop.dispatch(shop.module.Note("x"))
    shop.dispatch(shop.module.Note("x"), queue="mail")

    twice = shop.invoke("clear", "mail", "--queue", "default", "--force")
    once = shop.invoke("clear", "mail", "--force")

    assert (twice.exit_code, once.stdout) == (2, "1 job deleted from queue mail.\n")
    assert [job["id"] for job in shop.json("list")["jobs"]] == [kept]


def test_clear_validates_all_queue_names_before_deleting(shop: Any) -> None:
    for queue in ("mail", "mail", "reports", "default"):
        shop.dispatch(shop.module.Note("x"), queue=queue)

    rejected = shop.invoke("clear", "--queue", "mail,reports,a b", "--force")
    unconfirmed = shop.invoke("clear", "--queue", "mail,reports")
    remaining = len(shop.json("list")["jobs"])
    done = shop.invoke("clear", "--queue", "mail, reports", "--force")

    assert (rejected.exit_code, remaining) == (2, 4)
    assert "would delete 3 queued jobs from queues 'mail', 'reports' of connection 'database'" in unconfirmed.stderr
    assert done.stdout == "2 jobs deleted from queue mail.\n1 job deleted from queue reports.\n"
    assert [job["queue"] for job in shop.json("list")["jobs"]] == ["default"]


def test_no_confirmation_is_needed_when_there_is_nothing_to_delete(shop: Any) -> None:
    running = shop.dispatch(shop.module.Note("x"))
    shop.reserve()

    cleared, cancelled, forgotten = (
        shop.invoke(*arguments) for arguments in (["clear"], ["cancel", running], ["forget", running])
    )

    assert (cleared.exit_code, cleared.output) == (0, "0 jobs deleted from queue default.\n")
    assert (cancelled.exit_code, cancelled.output) == (
        1,
        f"Error: {running} is running: it cannot be cancelled any more.\n",
    )
    assert forgotten.output == f"Error: No failed job has the id '{running}' on connection 'database'.\n"
    assert forgotten.exit_code == 1


def test_cancel_removes_waiting_jobs_and_reports_running_or_unknown_ones(shop: Any) -> None:
    running = shop.dispatch(shop.module.Note("x"))
    shop.reserve()
    first = shop.dispatch(shop.module.Note("x"))
    second = shop.dispatch(shop.module.Note("x"), delay=60)

    result = shop.invoke("cancel", first, UNKNOWN, running, second, "--force")

    assert result.exit_code == 1
    assert result.stdout == f"{first} cancelled\n{second} cancelled\n"
    assert f"No queued job has the id '{UNKNOWN}'" in result.stderr
    assert f"{running} is running: it cannot be cancelled any more." in result.stderr
    assert [job["id"] for job in shop.json("list")["jobs"]] == [running]


def test_cancel_json_reports_the_outcome_of_each_id(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Note("x"))

    document = shop.json("cancel", job_id, UNKNOWN, "--force", exit_code=1)

    assert document == {"connection": "database", "cancelled": [job_id], "unknown": [UNKNOWN], "running": []}


def test_paused_queue_runs_no_jobs_until_resumed(shop: Any) -> None:
    shop.dispatch(shop.module.Note("x"))

    assert shop.json("pause", "default") == {
        "connection": "database",
        "queue": "default",
        "paused": True,
        "seconds": None,
    }
    shop.work()
    assert shop.notes == []
    assert shop.json("resume", "default") == {"connection": "database", "queue": "default", "resumed": True}
    shop.work()
    assert shop.notes == ["x"]


QUEUE_COMMANDS = [
    ["list", "--queue"],
    ["failed", "--queue"],
    ["retry", "--queue"],
    ["flush", "--force", "--queue"],
    ["clear", "--force", "--queue"],
    ["dispatch", "shop.note", "--field", "text=x", "--queue"],
    ["pause"],
    ["resume"],
]


@pytest.mark.parametrize("command", QUEUE_COMMANDS)
def test_misspelt_queue_gets_a_suggestion(shop: Any, command: list[str]) -> None:
    shop.dispatch(shop.module.Note("x"), queue="reports")
    shop.fail(1, queue="letters")

    waiting, failed = shop.invoke(*command, "rports"), shop.invoke(*command, "leters")

    assert (waiting.exit_code, failed.exit_code) == (0, 0)
    assert waiting.stderr.startswith("There are no jobs in queue 'rports'. Did you mean 'reports'?")
    assert failed.stderr.startswith("There are no jobs in queue 'leters'. Did you mean 'letters'?")


def test_pausing_a_misspelt_queue_warns_that_the_similar_queue_is_unaffected(shop: Any) -> None:
    with shop.driver() as driver, SupervisorHeartbeat(driver, lambda: SupervisorReport("web-1", 7, ("mail",), 1.0)):
        wait_until(lambda: shop.json("workers")["supervisors"], what="the worker reports")
        misspelt, new, empty = (shop.invoke("pause", queue) for queue in ("maill", "reports", "mail"))

    assert (misspelt.exit_code, misspelt.stdout) == (0, "Queue maill is paused until it is resumed.\n")
    assert misspelt.stderr == ("There are no jobs in queue 'maill'. Did you mean 'mail'? That queue is not affected.\n")
    assert [(result.exit_code, result.stderr) for result in (new, empty)] == [(0, "")] * 2


@pytest.mark.parametrize("command", QUEUE_COMMANDS)
def test_empty_queue_is_not_reported_as_misspelt(shop: Any, command: list[str]) -> None:
    shop.dispatch(shop.module.Note("x"), queue="reports-1")
    shop.fail(1, queue="letters")

    results = [shop.invoke(*command, queue) for queue in ("reports-2", "empty", "letters", "reports-1")]

    assert [(result.exit_code, result.stderr) for result in results] == [(0, "")] * 4


def test_resume_reports_that_a_queue_was_not_paused(shop: Any) -> None:
    result = shop.invoke("resume", "default")

    assert (result.exit_code, result.stdout) == (0, "Queue default was not paused.\n")


def test_pause_and_resume_send_their_signals(shop: Any) -> None:
    received: list[tuple[str, object]] = []

    def paused(sender: object, **payload: Any) -> None:
        received.append(("paused", (payload["queue"], payload["seconds"], payload["connection"])))

    def resumed(sender: object, **payload: Any) -> None:
        received.append(("resumed", payload["queue"]))

    with queue_paused.connected_to(paused, shop.app), queue_resumed.connected_to(resumed, shop.app):
        shop.invoke("pause", "mail", "--for", "90")
        shop.invoke("resume", "mail")
        shop.invoke("resume", "mail")

    assert received == [("paused", ("mail", 90.0, "database")), ("resumed", "mail")]


@pytest.mark.parametrize(
    ("duration", "seconds"), [("90", 90), ("0.5", 0.5), ("1e2", 100), ("10m", 600), ("2 h", 7_200)]
)
def test_pause_accepts_seconds_or_a_duration_with_a_unit(shop: Any, duration: str, seconds: float) -> None:
    assert shop.json("pause", "mail", "--for", duration)["seconds"] == seconds


@pytest.mark.parametrize("duration", ["-1", "nan", "inf", "soon"])
def test_pause_rejects_an_invalid_duration(shop: Any, duration: str) -> None:
    assert shop.invoke("pause", "mail", "--for", duration).exit_code == 2
