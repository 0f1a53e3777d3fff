"""Confirming on a page or at a prompt never deletes more than the confirmation stated."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.locks import Holder
from flask_jobs.operations.jobs.selection import Selection
from flask_jobs.operations.notes import queue_sizes
from flask_jobs.operations.notes.kinds import store_time
from tests.support.apps import Burst, InProcessShop, Note

from .conftest import Browser


class Terminal(io.BytesIO):
    """Calls `meanwhile` while the command waits for input, then answers yes."""

    def __init__(self, meanwhile: Callable[[], None]) -> None:
        super().__init__(b"y\n")
        self.meanwhile = meanwhile

    def isatty(self) -> bool:
        return True

    def read1(self, size: int | None = -1) -> bytes:
        self.meanwhile()
        return super().read1(size)


def grow_after_count(shop: InProcessShop, monkeypatch: pytest.MonkeyPatch, *, counted: int, added: int) -> None:
    monkeypatch.setattr(queue_sizes, "COUNTED", 4)
    shop.jobs.batch([Note("old")] * counted, queue="mail")
    queue_sizes.QueueSizeRecorder(shop.driver())()
    shop.jobs.batch([Note("new")] * added, queue="mail")


def test_small_queue_is_recounted_for_the_cancel_all_button(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    grow_after_count(ops, monkeypatch, counted=3, added=20)

    assert "Cancel all 23 queued" in browser.open("queues/mail").buttons


def test_cancel_all_removes_no_more_jobs_than_were_confirmed(
    ops: InProcessShop, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    grow_after_count(ops, monkeypatch, counted=6, added=20)

    confirmation = browser.press(browser.open("queues/mail"), "Cancel all 6 queued")
    browser.press(confirmation, "Cancel 6 jobs")

    assert ops.driver().size("mail").ready == 20
    assert "the later jobs of that chain are deleted too" in confirmation.text


@pytest.mark.parametrize("filters", [{}, {"name": "burst"}])
def test_delete_all_removes_no_more_failed_jobs_than_were_confirmed(
    ops: InProcessShop, browser: Browser, filters: dict[str, Any]
) -> None:
    driver = ops.driver()
    selection = Selection(store_time(driver), total=1, upto=driver.newest_failed(), **filters)
    form = {"all": "yes", "selection": str(selection)}

    browser.open("jobs/forget?json", method="POST", data=form, headers={"Authorization": "Bearer x"})

    assert driver.count_failed() == 1


def test_lock_acquired_by_another_job_since_the_confirmation_is_not_released(
    ops: InProcessShop, browser: Browser
) -> None:
    store, first, second = ops.driver().store, Holder(new_id(), "first"), Holder(new_id(), "second")
    store.acquire("printer", first, seconds=60)
    confirmation = browser.press(browser.open("locks"), "Release")
    store.release("printer", first)
    store.acquire("printer", second, seconds=60)

    after = browser.press(confirmation, "Release lock")

    assert "another job now holds printer" in after.text
    assert [hold.job_id for hold in store.holds()] == [second.job_id]


@pytest.mark.parametrize("command", ["flush", "prune --hours 0"])
def test_a_job_that_fails_while_a_command_waits_for_confirmation_is_kept(ops: InProcessShop, command: str) -> None:
    late = ops.jobs.dispatch(Burst("late")).id

    result = ops.app.test_cli_runner().invoke(jobs_cli, command, input=Terminal(ops.work))

    assert "the later jobs of any chain" in result.stderr
    assert [job.envelope.id for job in ops.driver().failed()] == [late]
