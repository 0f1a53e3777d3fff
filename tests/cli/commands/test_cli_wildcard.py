"""``*`` in `--queue` and `JOBS_POOLS` stands for all queues that are not named."""

from __future__ import annotations

from typing import Any

import pytest

from flask_jobs.events import job_processed


def fill(shop: Any, **counts: int) -> None:
    for queue, count in counts.items():
        for _ in range(count):
            shop.dispatch(shop.module.Note(queue), queue=queue)


def test_other_queues_take_turns_between_the_named_ones(shop: Any) -> None:
    fill(shop, bulk=1, archive=5, mail=1, urgent=1)

    shop.work("--queue", "urgent,*,bulk")

    assert shop.notes[0] == "urgent"
    assert sorted(shop.notes[1:3]) == ["archive", "mail"]
    assert shop.notes[3:] == ["archive"] * 4 + ["bulk"]


def test_a_weight_is_shared_by_the_matched_queues(shop: Any) -> None:
    fill(shop, high=5, default=5, mail=5)

    shop.work("--queue", "high:1,*:1", "--max-jobs", "8")

    assert sorted(shop.notes) == ["default"] * 2 + ["high"] * 4 + ["mail"] * 2


def test_stop_when_empty_serves_a_queue_that_appeared_during_the_last_job(shop: Any) -> None:
    fill(shop, first=1)

    def dispatch_next(sender: object, **details: object) -> None:
        if shop.notes == ["first"]:
            fill(shop, second=1)

    with job_processed.connected_to(dispatch_next):
        shop.work("--queue", "*")

    assert shop.notes == ["first", "second"]


def test_a_pool_skips_the_queues_of_other_pools(shop: Any) -> None:
    shop.config["JOBS_POOLS"] = {"video": {"queue": "video"}, "rest": {"queue": "*"}}
    fill(shop, video=1, mail=1)

    shop.work("--pool", "rest")

    assert shop.notes == ["mail"]
    assert "no pool" not in shop.invoke("check", "--no-store").stdout


@pytest.mark.parametrize("command", [["work", "--once"], ["check", "--no-store"]])
@pytest.mark.parametrize(
    "broker",
    [
        {"driver": "rabbitmq", "url": "amqp://127.0.0.1:1"},
        {"driver": "sqs", "region": "us-east-1", "endpoint": "http://127.0.0.1:1"},
    ],
)
def test_brokers_refuse_the_wildcard(
    shop: Any, monkeypatch: pytest.MonkeyPatch, broker: dict[str, str], command: list[str]
) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    shop.config["JOBS_CONNECTIONS"] = {"broker": {**broker, "store": "database"}}
    shop.config["JOBS_POOLS"] = {"all": {"connection": "broker", "queue": "*"}}

    result = shop.invoke(*command, "--connection", "broker")

    assert result.exit_code == 1
    assert "cannot list its queues" in " ".join(result.output.split())
