from __future__ import annotations

import datetime as dt
import re
from typing import Any

import pytest

from flask_jobs import Job


def batch(shop: Any, *words: str, **options: Any) -> str:
    """Dispatch a batch of notes and return its id."""
    with shop.app.app_context():
        notes = [shop.module.Note(word, token="secret") for word in words]
        return str(shop.module.jobs.batch(notes, **options).id)


def test_batches_are_listed_newest_first_with_their_counts(shop: Any) -> None:
    first = batch(shop, "a", "b", name="May")
    shop.invoke("work", "--stop-when-empty")
    second = batch(shop, "c")

    listed = shop.json("batches")["batches"]
    assert [(one["id"], one["total"], one["done"], one["pending"]) for one in listed] == [
        (second, 1, 0, 1),
        (first, 2, 2, 0),
    ]
    assert listed[1]["finished_at"] is not None
    table = shop.invoke("batches").stdout
    assert first in table
    assert "May" in table
    assert shop.json("batches", "--before", second, "--limit", "1")["batches"][0]["id"] == first


def test_batch_state_is_shown_with_its_age(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    running, cancelled = batch(shop, "a"), batch(shop, "b")
    with shop.app.app_context():
        shop.module.jobs.driver().cancel_batch(cancelled)
    created_at = dt.datetime.fromisoformat(shop.json("show", running)["created_at"]).timestamp()
    monkeypatch.setattr("flask_jobs.clock.now", lambda: created_at + 15.1)
    monkeypatch.setenv("COLUMNS", "120")

    table = shop.invoke("batches").stdout
    shown = [" ".join(shop.invoke("show", one).stdout.splitlines()[2].split()) for one in (running, cancelled)]

    assert "running for 15 s" in table
    assert shown[0] == "state running for 15 s"
    assert re.fullmatch(r"state cancelled 1\d s ago", shown[1])


def test_the_batches_command_prints_a_message_when_there_are_no_batches(shop: Any) -> None:
    assert shop.invoke("batches").stdout == "No batches.\n"


def test_prune_deletes_old_entries_and_keeps_running_batches(shop: Any, travel) -> None:
    batch(shop, "a")
    shop.invoke("work", "--stop-when-empty")
    running = batch(shop, "b", queue="mail")
    shop.fail(2)
    travel(1)

    too_recent = shop.json("prune", "--force")
    only_batches = shop.json("prune", "--hours", "0", "--batches", "--force")
    rest = shop.json("prune", "--hours", "0", "--force")

    assert too_recent["pruned"] == {"failed": 0, "batches": 0}
    assert only_batches["pruned"] == {"failed": 0, "batches": 1}
    assert rest["pruned"]["failed"] == 2
    assert [one["id"] for one in shop.json("batches")["batches"]] == [running]


def test_prune_requires_confirmation(shop: Any) -> None:
    result = shop.invoke("prune", "--hours", "0")

    assert result.exit_code == 1
    assert "--force" in result.output


def test_retry_is_rejected_while_another_job_holds_the_unique_key(shop: Any) -> None:
    class Alone(Job):
        unique = True

        def handle(self) -> None:
            raise ValueError

    Alone.max_attempts = 1
    shop.module.jobs.registry.register("cli.alone")(Alone)
    with shop.app.app_context():
        failed = shop.module.jobs.dispatch(Alone()).id
    shop.invoke("work", "--stop-when-empty")
    with shop.app.app_context():
        holder = shop.module.jobs.dispatch(Alone()).id

    result = shop.invoke("retry", failed)

    assert result.exit_code == 1
    assert holder in result.output
    assert result.stdout == ""
    assert [job["id"] for job in shop.json("failed")["failed"]] == [failed]
    assert shop.json("show", failed)["unique_key"] == "cli.alone"


def test_show_reports_a_jobs_chain_and_its_position_in_it(shop: Any) -> None:
    with shop.app.app_context():
        notes = [shop.module.Note(word, token="secret") for word in "ab"]
        dispatched = shop.module.jobs.chain(notes)

    shown = shop.json("show", dispatched.id)
    assert (shown["chain"], shown["link"]) == (dispatched.chain, 1)
    assert dispatched.chain in shop.invoke("show", dispatched.id).stdout


def test_batch_commands_retry_failed_members_and_cancel_a_batch_only_once(shop: Any) -> None:
    with shop.app.app_context():
        batch = shop.module.jobs.batch([shop.module.Boom(), shop.module.Note("x")], allow_failures=True).id
    unrelated = shop.fail(1, queue="mail")
    shop.work("--tries", "1")
    with shop.app.app_context():
        other = shop.module.jobs.batch([shop.module.Note("never")]).id

    (pair,) = shop.json("batches", "retry", batch)["retried"]
    cancelled = [shop.invoke("batches", "cancel", other, "--force") for _ in range(2)]
    shop.work("--tries", "1")

    assert [job["id"] for job in shop.json("failed")["failed"]] == [pair["new_id"], *unrelated]
    assert [(each.exit_code, each.stdout) for each in cancelled] == [(0, f"The batch {other} is cancelled.\n"), (1, "")]
    assert "never" not in shop.notes
    actions = [(each["action"], each["subject"]) for each in shop.json("log")["actions"]]
    assert ("cancel", f"batch {other}") in actions
