"""What could not be stored after a commit is pushed from the log, however that was saved."""

from __future__ import annotations

import csv
import datetime as dt
import gzip
import io
import json
import logging
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_jobs import clock

LINE = "%(asctime)s %(levelname)s %(name)s: %(message)s"


@pytest.fixture
def log(shop: Any) -> Iterator[Path]:
    """The log of an application whose connection "away" is on a file that is no database."""
    (shop.folder / "away.sqlite").write_text("this is no database, " * 100)
    away = {"driver": "database", "url": f"sqlite:///{shop.folder / 'away.sqlite'}", "push_failed": "log"}
    shop.config["JOBS_CONNECTIONS"] = {"away": away, "database": {"remember_ids": 0}}
    handler = logging.FileHandler(shop.folder / "app.log", encoding="utf-8")
    handler.setFormatter(logging.Formatter(LINE))
    logger = logging.getLogger("flask_jobs.recovery")
    logger.addHandler(handler)
    yield shop.folder / "app.log"
    logger.removeHandler(handler)
    handler.close()


def lose(shop: Any, dispatch: Callable[[Any], Any]) -> Any:
    """Dispatch to the connection that is away, with a commit, and give the answer."""
    with shop.app.app_context():
        shop.module.db.session.add(shop.module.Order(customer="Zoë"))
        answer = dispatch(shop.module.jobs)
        shop.module.db.session.commit()
        return answer


def lose_notes(shop: Any, *texts: str, **options: Any) -> list[str]:
    answers = lose(shop, lambda jobs: jobs.dispatch_many(map(shop.module.write, texts), connection="away", **options))
    return [answer.id for answer in answers]


def push_again(shop: Any, log: Path, *options: str, exit_code: int = 0) -> Any:
    return shop.json("push-again", str(log), "--connection", "database", *options, exit_code=exit_code)


def work(shop: Any) -> list[str]:
    assert shop.work().exit_code == 0
    return list(shop.notes)


def test_lost_jobs_are_pushed_under_their_own_ids_and_with_their_delay(shop: Any, log: Path) -> None:
    (now,), (later,) = lose_notes(shop, "now"), lose_notes(shop, "later", delay=600)

    result = shop.invoke("push-again", str(log), "--connection", "database")

    assert result.stdout == f"{now} pushed\n{later} pushed\n2 pushed.\n"
    states = {job["id"]: job["state"] for job in shop.json("list")["jobs"]}
    assert states == {now: "ready", later: "delayed"}
    with shop.driver() as driver:
        assert driver.find(later).due == pytest.approx(clock.now() + 600, abs=60)
    (action,) = shop.json("log")["actions"]
    assert (action["action"], action["count"]) == ("push-again", len(action["ids"]))


def test_repeating_it_runs_nothing_twice_also_when_the_store_has_forgotten_the_ids(shop: Any, log: Path) -> None:
    (job_id,) = lose_notes(shop, "once")
    push_again(shop, log)
    assert work(shop) == ["once"]

    document = push_again(shop, log)

    assert (document["pushed"], document["stored_before"]) == ([], [job_id])
    assert work(shop) == ["once"]


def test_chains_and_batches_are_put_together_again(shop: Any, log: Path) -> None:
    note = shop.module.write
    lose(shop, lambda jobs: jobs.chain([note("1"), note("2")], catch=note("never"), connection="away"))
    batch = lose(shop, lambda jobs: jobs.batch([note("3")], then=note("4"), name="Grüße", connection="away"))

    document = push_again(shop, log)

    assert len(document["pushed"]) == 2
    assert sorted(work(shop)) == ["1", "2", "3", "4"]
    shown = shop.json("show", batch.id)
    assert (shown["name"], shown["done"]) == ("Grüße", 1)


def test_a_bad_line_is_refused_with_its_place_and_keeps_no_other_from_being_pushed(shop: Any, log: Path) -> None:
    good = lose_notes(shop, "a", "cut", "changed", "e")
    lines = log.read_text("utf-8").splitlines()
    lines[1] = lines[1][:300]
    lines[2] = lines[2].replace("changed", "chanced")
    chain = lose(shop, lambda jobs: jobs.chain([shop.module.write("f"), shop.module.write("g")], connection="away"))
    lines.append(log.read_text("utf-8").splitlines()[-1])  # the second link without the first
    log.write_text("\n".join(lines), "utf-8")

    document = push_again(shop, log, exit_code=1)

    assert document["pushed"] == [good[0], good[3]]
    places = [each["place"].rpartition(", ")[2] for each in document["refused"]]
    reasons = " ".join(each["reason"] for each in document["refused"])
    assert places == ["line 2", "line 3", "line 5"]
    assert re.search("truncated.*not signed with this app's SECRET_KEY.*has 1 of the 2 jobs of this chain", reasons)
    assert chain.id not in document["pushed"]


def in_csv(text: str) -> bytes:
    table = io.StringIO(newline="")
    csv.writer(table).writerows([line[:23], line] for line in text.splitlines())
    return table.getvalue().encode()


def in_json(text: str) -> str:
    """Each line as a container's log has it."""
    return "".join(json.dumps({"log": f"{line}\n", "stream": "stderr"}) + "\n" for line in text.splitlines())


SAVED: dict[str, Callable[[str], bytes]] = {
    "CRLF and a byte-order mark": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 appended to a legacy encoding": lambda text: "é\n".encode("cp1252") + text.encode("utf-16-le"),
    "no-break spaces": lambda text: text.replace(" ", "\N{NO-BREAK SPACE}").encode(),
    "JSON": lambda text: in_json(text).encode(),
    "JSON in JSON": lambda text: in_json(in_json(text)).encode(),
    "JSON with escaped quotes": lambda text: in_json(text).replace('\\"', "\\u0022").encode(),
    "CSV": in_csv,
    "gzip": lambda text: gzip.compress(text.encode()),
    "syslog and colours": lambda text: re.sub(
        "^(.*)$", "Dec 21 web1 app[8]: \x1b[31m\\1\x1b[0m", text, flags=re.M
    ).encode(),
    "records alone": lambda text: re.sub(r"^[^{]*", "", text, flags=re.M).encode(),
}


@pytest.mark.parametrize("how", SAVED)
def test_a_log_is_read_however_a_tool_has_saved_it(shop: Any, log: Path, how: str) -> None:
    lost = lose_notes(shop, 'a "quoted" ö', "b")
    log.write_bytes(SAVED[how](log.read_text("utf-8")))

    assert push_again(shop, log)["pushed"] == lost
    assert shop.json("show", lost[0])["fields"]["text"] == repr('a "quoted" ö')


def test_a_job_that_may_have_run_long_ago_is_only_pushed_if_that_is_wanted(shop: Any, log: Path) -> None:
    (job_id,) = lose_notes(shop, "x")
    text = log.read_text("utf-8")
    at = dt.datetime.now(dt.UTC) - dt.timedelta(days=200)
    log.write_text(re.sub(r'"at": "[^"]*"', f'"at": "{at.isoformat()}"', text), "utf-8")

    refused = push_again(shop, log, exit_code=1)
    pushed = push_again(shop, log, "--allow-repeats")

    assert "may have been stored already" in refused["refused"][0]["reason"]
    assert pushed["pushed"] == [job_id]


def test_a_log_can_be_piped_in(shop: Any, log: Path) -> None:
    lose_notes(shop, "a", "b")
    piped = subprocess.run(
        shop.command("push-again", "--connection", "database"),
        env=shop.surroundings,
        cwd=shop.folder,
        input=log.read_bytes(),
        capture_output=True,
        timeout=60,
        check=False,
    )

    assert (piped.returncode, piped.stdout.splitlines()[-1]) == (0, b"2 pushed.")


def test_a_log_without_lost_jobs_is_no_error(shop: Any, log: Path) -> None:
    log.write_text("2026-12-21 12:00:00 INFO shop: hello\n")

    result = shop.invoke("push-again", str(log))

    assert (result.exit_code, result.output) == (0, "The log has no job to push again.\n")
