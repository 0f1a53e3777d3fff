"""`flask jobs push-again` recovers jobs that could not be stored after a commit, from a log in any common format."""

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
    """The log file of an app whose "away" connection points to a file that is not a database."""
    (shop.folder / "away.sqlite").write_text("this is no database, " * 100)
    broken = {"driver": "database", "url": f"sqlite:///{shop.folder / 'away.sqlite'}", "push_failed": "log"}
    shop.config["JOBS_CONNECTIONS"] = {"away": broken, "database": {"remember_ids": 0}}
    handler = logging.FileHandler(shop.folder / "app.log", encoding="utf-8")
    handler.setFormatter(logging.Formatter(LINE))
    logger = logging.getLogger("flask_jobs.recovery")
    logger.addHandler(handler)
    yield shop.folder / "app.log"
    logger.removeHandler(handler)
    handler.close()


def lose(shop: Any, dispatch: Callable[[Any], Any]) -> Any:
    """Call `dispatch`, which targets the broken connection, in a committed transaction. Return its result."""
    with shop.app.app_context():
        shop.module.db.session.add(shop.module.Order(customer="Zoë"))
        dispatched = dispatch(shop.module.jobs)
        shop.module.db.session.commit()
        return dispatched


def lose_notes(shop: Any, *texts: str, **options: Any) -> list[str]:
    results = lose(shop, lambda jobs: jobs.dispatch_many(map(shop.module.write, texts), connection="away", **options))
    return [dispatched.id for dispatched in results]


def push_again(shop: Any, log: Path, *options: str, exit_code: int = 0) -> Any:
    return shop.json("push-again", str(log), "--connection", "database", *options, exit_code=exit_code)


def work(shop: Any) -> list[str]:
    assert shop.work().exit_code == 0
    return list(shop.notes)


def test_lost_jobs_keep_their_ids_and_delays(shop: Any, log: Path) -> None:
    (now,), (later,) = lose_notes(shop, "now"), lose_notes(shop, "later", delay=600)

    result = shop.invoke("push-again", str(log), "--connection", "database")

    assert result.stdout == f"{now} pushed\n{later} pushed\n2 pushed.\n"
    states = {job["id"]: job["state"] for job in shop.json("list")["jobs"]}
    assert states == {now: "ready", later: "delayed"}
    with shop.driver() as driver:
        assert driver.find(later).due == pytest.approx(clock.now() + 600, abs=60)
    (action,) = shop.json("log")["actions"]
    assert (action["action"], action["count"]) == ("push-again", len(action["ids"]))


def test_push_again_is_idempotent_even_after_the_deduplication_window(shop: Any, log: Path) -> None:
    (job_id,) = lose_notes(shop, "once")
    push_again(shop, log)
    assert work(shop) == ["once"]

    document = push_again(shop, log)

    assert (document["pushed"], document["stored_before"]) == ([], [job_id])
    assert work(shop) == ["once"]


def test_chains_and_batches_are_reassembled(shop: Any, log: Path) -> None:
    note = shop.module.write
    lose(shop, lambda jobs: jobs.chain([note("1"), note("2")], catch=note("never"), connection="away"))
    batch = lose(shop, lambda jobs: jobs.batch([note("3")], then=note("4"), name="Grüße", connection="away"))

    document = push_again(shop, log)

    assert len(document["pushed"]) == 2
    assert sorted(work(shop)) == ["1", "2", "3", "4"]
    shown = shop.json("show", batch.id)
    assert (shown["name"], shown["done"]) == ("Grüße", 1)


def test_bad_lines_are_reported_by_number_and_the_rest_are_pushed(shop: Any, log: Path) -> None:
    good = lose_notes(shop, "a", "cut", "changed", "e")
    lines = log.read_text("utf-8").splitlines()
    lines[1] = lines[1][:300]
    lines[2] = lines[2].replace("changed", "chanced")
    chain = lose(shop, lambda jobs: jobs.chain([shop.module.write("f"), shop.module.write("g")], connection="away"))
    lines.append(log.read_text("utf-8").splitlines()[-1])  # the second link without the first
    log.write_text("\n".join(lines), "utf-8")

    document = push_again(shop, log, exit_code=1)

    assert document["pushed"] == [good[0], good[3]]
    locations = [each["place"].rpartition(", ")[2] for each in document["refused"]]
    reasons = " ".join(each["reason"] for each in document["refused"])
    assert locations == ["line 2", "line 3", "line 5"]
    assert re.search("truncated.*not signed with this app's SECRET_KEY.*has 1 of the 2 jobs of this chain", reasons)
    assert chain.id not in document["pushed"]


def to_csv(text: str) -> bytes:
    table = io.StringIO(newline="")
    csv.writer(table).writerows([line[:23], line] for line in text.splitlines())
    return table.getvalue().encode()


def to_json(text: str) -> str:
    """Wrap each line in JSON, as container logs do."""
    return "".join(json.dumps({"log": f"{line}\n", "stream": "stderr"}) + "\n" for line in text.splitlines())


LOG_FORMATS: dict[str, Callable[[str], bytes]] = {
    "CRLF and a byte-order mark": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 appended to a legacy encoding": lambda text: "é\n".encode("cp1252") + text.encode("utf-16-le"),
    "no-break spaces": lambda text: text.replace(" ", "\N{NO-BREAK SPACE}").encode(),
    "JSON": lambda text: to_json(text).encode(),
    "JSON in JSON": lambda text: to_json(to_json(text)).encode(),
    "JSON with escaped quotes": lambda text: to_json(text).replace('\\"', "\\u0022").encode(),
    "CSV": to_csv,
    "gzip": lambda text: gzip.compress(text.encode()),
    "syslog and colours": lambda text: re.sub(
        "^(.*)$", "Dec 21 web1 app[8]: \x1b[31m\\1\x1b[0m", text, flags=re.M
    ).encode(),
    "records alone": lambda text: re.sub(r"^[^{]*", "", text, flags=re.M).encode(),
}


@pytest.mark.parametrize("log_format", LOG_FORMATS)
def test_log_is_read_in_any_common_format(shop: Any, log: Path, log_format: str) -> None:
    lost = lose_notes(shop, 'a "quoted" ö', "b")
    log.write_bytes(LOG_FORMATS[log_format](log.read_text("utf-8")))

    assert push_again(shop, log)["pushed"] == lost
    assert shop.json("show", lost[0])["fields"]["text"] == repr('a "quoted" ö')


def test_old_job_that_may_have_run_requires_allow_repeats(shop: Any, log: Path) -> None:
    (job_id,) = lose_notes(shop, "x")
    text = log.read_text("utf-8")
    at = dt.datetime.now(dt.UTC) - dt.timedelta(days=200)
    log.write_text(re.sub(r'"at": "[^"]*"', f'"at": "{at.isoformat()}"', text), "utf-8")

    rejected = push_again(shop, log, exit_code=1)
    pushed = push_again(shop, log, "--allow-repeats")

    assert "may have been stored already" in rejected["refused"][0]["reason"]
    assert pushed["pushed"] == [job_id]


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_a_log_can_be_piped_in(shop: Any, log: Path) -> None:
    lose_notes(shop, "a", "b")
    piped = subprocess.run(
        shop.command("push-again", "--connection", "database"),
        env=shop.subprocess_env,
        cwd=shop.folder,
        input=log.read_bytes(),
        capture_output=True,
        timeout=60,
        check=False,
    )

    assert (piped.returncode, piped.stdout.splitlines()[-1]) == (0, b"2 pushed.")


def test_log_without_lost_jobs_is_not_an_error(shop: Any, log: Path) -> None:
    log.write_text("2026-12-21 12:00:00 INFO shop: hello\n")

    result = shop.invoke("push-again", str(log))

    assert (result.exit_code, result.output) == (0, "The log has no job to push again.\n")
