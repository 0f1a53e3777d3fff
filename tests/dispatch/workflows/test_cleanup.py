"""Deleting failed jobs in bulk starts neither a batch's `then` nor a chain's next link."""

from __future__ import annotations

import pytest

from flask_jobs import Access
from flask_jobs.cli import jobs_cli
from flask_jobs.operations.jobs.selection import Selection
from flask_jobs.operations.notes.kinds import store_time

from .conftest import Stage, Step

pytestmark = pytest.mark.parametrize("queued", ["sqlite", "postgresql", "mariadb", "redis"], indirect=True)


class InOrder(Step):
    """Stops its partition when it fails, which makes `flush` delete it by its id."""

    partition_stops = True

    def partition_key(self) -> str:
        return self.word


def command(stage: Stage, *arguments: str) -> None:
    result = stage.shop.app.test_cli_runner().invoke(
        jobs_cli, [*arguments, "--force", "--connection", stage.connection]
    )
    assert result.exit_code == 0, result.output


def delete_matching(stage: Stage, text: str) -> None:
    shop = stage.shop
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")
    selection = Selection(store_time(stage.driver), text, upto=stage.driver.newest_failed())
    shop.app.test_client().post(
        f"/ops/jobs/forget?json&connection={stage.connection}",
        data={"all": "yes", "selection": str(selection)},
        headers={"Authorization": "Bearer x"},
    )


@pytest.mark.parametrize("how", ["prune", "flush", "flush a partition", "keep_failed", "search"])
def test_cleanup_does_not_trigger_callbacks_or_chain_links(queued: Stage, how: str, travel) -> None:
    queued.shop.jobs.register("in-order")(InOrder)
    member = (InOrder if how == "flush a partition" else Step)("member", "fail")
    queued.batch([member], then=Step("then"), finally_=Step("finally"), allow_failures=True)
    queued.chain([Step("link", "fail"), Step("next link")])
    queued.work()
    travel(1)

    match how:
        case "prune":
            command(queued, "prune", "--hours", "0")
        case "keep_failed":
            queued.driver.keep_failed = 0
        case "search":
            delete_matching(queued, "ValueError")
        case _:
            command(queued, "flush")
    queued.work()
    command(queued, "prune", "--batches", "--hours", "0")

    assert sorted(queued.noted) == ["finally", "link", "member"]
    assert (queued.driver.count_failed(), queued.driver.batches()) == (0, [])


def test_forgetting_the_last_failed_member_runs_the_then_callback(queued: Stage) -> None:
    queued.batch([Step("member", "fail")], then=Step("then"), allow_failures=True)
    queued.work()

    command(queued, "forget", queued.driver.failed()[0].envelope.id)
    queued.work()

    assert queued.noted == ["member", "then"]
