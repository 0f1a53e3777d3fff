"""`flask jobs log`: the audit log of operator actions."""

from __future__ import annotations

import getpass
import socket
from typing import Any

import pytest

UNKNOWN = "01890000-0000-7000-8000-000000000000"


def logged(shop: Any, *options: str) -> list[tuple[Any, ...]]:
    """Return the action, subject and count of each log entry, oldest first."""
    actions = shop.json("log", *options)["actions"]
    return [(each["action"], each["subject"], each["count"]) for each in reversed(actions)]


def test_each_modifying_command_is_logged(shop: Any) -> None:
    first, second, third, *_ = shop.fail(5)
    waiting = shop.dispatch(shop.module.Note("x"))
    delayed = shop.dispatch(shop.module.Note("x"), delay=60)

    for command in (
        ["retry", first],
        ["forget", second, third, "--force"],
        ["retry", "--queue", "default"],
        ["flush", "--force"],
        ["run-now", delayed],
        ["cancel", waiting, "--force"],
        ["clear", "--force"],
        ["pause", "mail", "--for", "90"],
        ["resume", "mail"],
        ["restart"],
    ):
        assert shop.invoke(*command).exit_code == 0

    assert logged(shop) == [
        ("retry", f"job {first}", 1),
        ("forget", "jobs", 2),
        ("retry", "failed jobs of queue default", 2),
        ("run-now", f"job {delayed}", 1),
        ("cancel", f"job {waiting}", 1),
        ("cancel", "waiting jobs of queue default", 4),
        ("pause", "queue mail for 90 s", None),
        ("resume", "queue mail", None),
        ("restart", "all workers", None),
    ]


def test_entry_records_who_when_and_why(shop: Any) -> None:
    shop.invoke("pause", "mail", "--why", "the provider is\x1b[31m down")

    (entry,) = shop.json("log")["actions"]
    shown = shop.invoke("log").stdout

    assert entry.pop("at").endswith("Z")
    assert entry.pop("key")
    assert entry == {
        "who": f"{getpass.getuser()}@{socket.gethostname()}",
        "action": "pause",
        "subject": "queue mail",
        "count": None,
        "ids": [],
        "why": "the provider is\x1b[31m down",
        "refused": None,
    }
    assert "the provider is\\x1b[31m down" in shown


def test_rejected_action_is_logged_with_the_reason(shop: Any) -> None:
    running = shop.dispatch(shop.module.Note("x"), delay=60)
    shop.invoke("run-now", running)
    shop.reserve()

    shop.invoke("run-now", running)
    shop.invoke("resume", "mail")
    shop.invoke("cancel", UNKNOWN, "--force")

    entries = [(each["action"], each["count"], each["refused"]) for each in shop.json("log")["actions"]]
    assert entries == [
        ("resume", None, "The queue was not paused."),
        ("run-now", 0, "The job is running."),
        ("run-now", 1, None),
    ]


def test_explain_includes_operator_actions_and_who_paused_the_queue(shop: Any) -> None:
    (old,) = shop.fail(1)
    (pair,) = shop.json("retry", old, "--why", "try again")["retried"]
    shop.invoke("pause", "default", "--why", "wait for the provider")
    who = f"{getpass.getuser()}@{socket.gethostname()}"

    text = shop.invoke("explain", pair["new_id"]).stdout
    document = shop.json("explain", pair["new_id"])

    assert f"queue 'default' is paused by {who} (wait for the provider) until it is resumed" in text
    assert f"- now: retry by {who} (try again)" in text
    assert [action["action"] for action in document["actions"]] == ["retry"]


def test_log_is_paginated_newest_first(shop: Any) -> None:
    for queue in "abcde":
        shop.invoke("pause", queue)

    first = shop.json("log", "--limit", "3")["actions"]
    rest = shop.json("log", "--before", first[-1]["key"])["actions"]

    assert [each["subject"][-1] for each in [*first, *rest]] == list("edcba")
    assert shop.invoke("log", "--limit", "3").stdout.splitlines()[-1] == f"For more: --before {first[-1]['key']}"


@pytest.mark.parametrize("text", [UNKNOWN, "nonsense", "ä b"])
def test_paginating_from_an_unknown_entry_is_an_error(shop: Any, text: str) -> None:
    result = shop.invoke("log", "--before", text)

    assert (result.exit_code, result.stdout) == (1, "")
    assert "has no entry" in result.stderr


def test_log_command_prints_a_message_when_the_log_is_empty(shop: Any) -> None:
    assert shop.invoke("log").output == "No actions.\n"
