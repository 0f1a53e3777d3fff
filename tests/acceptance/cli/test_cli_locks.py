"""`flask jobs locks`: what holds jobs back, and freeing it."""

from __future__ import annotations

import time
from typing import Any

import pytest

IMPORT, OTHER = "overlap/shop.import/customer 7", "overlap/shop.import/customer 8"


def until_notes(shop: Any, *lines: str) -> None:
    ends = time.monotonic() + 40
    while shop.notes != list(lines):
        assert time.monotonic() < ends, shop.notes
        time.sleep(0.05)


def test_held_locks_and_waiting_jobs_are_shown_with_readable_keys(shop: Any) -> None:
    running = shop.dispatch(shop.module.Import("7", seconds=3_600))
    with shop.running("work"):
        until_notes(shop, "importing 7")
        document = shop.json("locks")
        text = shop.invoke("locks").stdout
        refused = shop.invoke("locks", "free", IMPORT)
        freed = shop.invoke("locks", "free", IMPORT, "--force", "--why", "it hangs")
        after = shop.json("locks")

    (lock,) = document["locks"]
    assert lock.pop("until").endswith("Z")
    assert lock == {"key": IMPORT, "job": running, "name": "shop.import"}
    assert IMPORT in text
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert f"This would release the lock '{IMPORT}' of {running} (shop.import)." in refused.stderr
    assert freed.stdout == f"{IMPORT} is free: {running} held it.\n"
    assert (document["waiting"], after["locks"]) == ([], [])
    entry = shop.json("log")["actions"][0]
    assert (entry["action"], entry["subject"], entry["why"]) == ("free", f"lock {IMPORT}", "it hangs")


def test_a_job_that_waits_for_its_turn_is_shown_with_the_limit(shop: Any) -> None:
    for _ in range(2):
        shop.dispatch(shop.module.Import("7"))
    shop.work()

    (turn,) = shop.json("locks")["waiting"]
    (waiting,) = shop.json("list")["jobs"]

    assert turn["key"] == "imports/fixed/3600.0/of customer|7"
    assert (turn["job"], turn["name"]) == (waiting["id"], "shop.import")
    assert turn["until"] > waiting["due"]
    assert "limit" in shop.invoke("locks").stdout


@pytest.mark.parametrize("key", [OTHER, "#" + "0" * 64, "", "\x00", "nonsense"])
def test_a_lock_that_is_free_is_reported(shop: Any, key: str) -> None:
    result = shop.invoke("locks", "free", key, "--force")

    assert (result.exit_code, result.stdout) == (1, "")
    assert "No job holds the lock" in result.stderr


def test_nothing_that_holds_jobs_back_is_said_in_a_sentence(shop: Any) -> None:
    assert shop.invoke("locks").output == "No locks are held, and no jobs are waiting for a rate limit.\n"
