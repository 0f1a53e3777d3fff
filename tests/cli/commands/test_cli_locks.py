"""`flask jobs locks`: listing locks and rate-limited jobs, and releasing locks."""

from __future__ import annotations

import time
from typing import Any

import pytest

IMPORT, OTHER = "overlap/shop.import/customer 7", "overlap/shop.import/customer 8"


def wait_for_notes(shop: Any, *lines: str) -> None:
    deadline = time.monotonic() + 40
    while shop.notes != list(lines):
        assert time.monotonic() < deadline, shop.notes
        time.sleep(0.05)


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_held_lock_is_listed_and_can_be_released(shop: Any) -> None:
    running = shop.dispatch(shop.module.Import("7", seconds=3_600))
    with shop.running("work"):
        wait_for_notes(shop, "importing 7")
        document = shop.json("locks")
        text = shop.invoke("locks").stdout
        unconfirmed = shop.invoke("locks", "free", IMPORT)
        freed = shop.invoke("locks", "free", IMPORT, "--force", "--why", "it hangs")
        after = shop.json("locks")

    (lock,) = document["locks"]
    assert lock.pop("until").endswith("Z")
    assert lock == {"key": IMPORT, "job": running, "name": "shop.import"}
    assert IMPORT in text
    assert (unconfirmed.exit_code, unconfirmed.stdout) == (1, "")
    assert f"This would release the lock '{IMPORT}' of {running} (shop.import)." in unconfirmed.stderr
    assert freed.stdout == f"{IMPORT} is free: {running} held it.\n"
    assert (document["waiting"], after["locks"]) == ([], [])
    entry = shop.json("log")["actions"][0]
    assert (entry["action"], entry["subject"], entry["why"]) == ("free", f"lock {IMPORT}", "it hangs")


def test_rate_limited_job_is_listed_with_its_limit(shop: Any) -> None:
    for _ in range(2):
        shop.dispatch(shop.module.Import("7"))
    shop.work()

    (limited,) = shop.json("locks")["waiting"]
    (waiting,) = shop.json("list")["jobs"]

    assert limited["key"] == "imports/fixed/3600.0/of customer|7"
    assert (limited["job"], limited["name"]) == (waiting["id"], "shop.import")
    assert limited["until"] > waiting["due"]
    assert "limit" in shop.invoke("locks").stdout


@pytest.mark.parametrize("key", [OTHER, "#" + "0" * 64, "", "\x00", "nonsense"])
def test_releasing_an_unheld_lock_is_an_error(shop: Any, key: str) -> None:
    result = shop.invoke("locks", "free", key, "--force")

    assert (result.exit_code, result.stdout) == (1, "")
    assert "No job holds the lock" in result.stderr


def test_the_locks_command_prints_a_message_when_there_are_no_locks(shop: Any) -> None:
    assert shop.invoke("locks").output == "No locks are held, and no jobs are waiting for a rate limit.\n"
