"""Every page and command has the same label for a job's state."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs import current_job
from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.envelope import Room
from flask_jobs.middleware import ThrottlesExceptions
from tests.support.apps import InProcessShop

from .conftest import Browser

QUEUED_OR_RUNNING = ("ready", "delayed", "retrying", "held back", "waiting", "in line", "running")
LABELS = (*QUEUED_OR_RUNNING, "not queued", "succeeded", "failed", "cancelled", "deleted")


def flask(shop: InProcessShop, *arguments: str) -> str:
    return shop.app.test_cli_runner().invoke(jobs_cli, arguments, catch_exceptions=False).stdout


def badges(html: str) -> list[str]:
    return [label.lower() for label in re.findall(r'<span class="state [^"]*">([^<]*)</span>', html)]


def row_of(html: str, job_id: str) -> str:
    return next(row for row in html.split("<tr>") if f"jobs/{job_id}" in row)


@pytest.fixture
def ids(ops: InProcessShop) -> dict[str, str]:
    """The id of one job in each state, by label. All have the queue and the tag "staged"."""
    jobs = ops.jobs

    def define(name: str, body: Callable[[], object] = lambda: None, **options: Any) -> Any:
        return jobs.task(name, queue="staged", tags=["staged"], **options)(lambda: body())

    def refuse() -> None:
        raise ConnectionError("refused")

    plain = define("plain")
    ordered = define("ordered", partition_key=lambda: "account:7")
    sleeper = define("sleeper", lambda: current_job.sleep("pause", 3600))
    broken = define("broken", refuse, max_attempts=1)
    flaky = define("flaky", refuse, max_attempts=3, backoff=600)
    circuit = ThrottlesExceptions(max_exceptions=1, decay=3600, retry_after=600)
    guarded = define("guarded", refuse, max_attempts=3, middleware=[circuit])

    jobs.dispatch(guarded())  # opens the circuit
    run = {"succeeded": plain, "waiting": sleeper, "retrying": flaky, "held back": guarded}
    ids = {label: jobs.dispatch(task()).id for label, task in (run | {"failed": broken, "deleted": broken}).items()}
    while jobs.work_one("staged"):
        pass
    flask(ops, "forget", ids["deleted"], "--force")
    ids["running"] = jobs.dispatch(ordered()).id
    ops.driver().pop(["staged"], new_id(), Room())
    ids["in line"] = jobs.dispatch(ordered()).id
    ids["ready"], ids["not queued"] = jobs.chain([plain(), plain()]).job_ids
    ids["delayed"] = jobs.dispatch(plain(), delay=600).id
    ids["cancelled"] = jobs.dispatch(plain()).id
    jobs.cancel(ids["cancelled"])
    return ids


def test_all_pages_have_the_same_label_for_a_job(browser: Browser, ids: dict[str, str]) -> None:
    listed, timeline = browser.open("jobs?q=queue:staged").html, browser.open("search?q=tag:staged").html

    for label in LABELS:
        assert badges(browser.open(f"jobs/{ids[label]}").html)[0] == label
        assert badges(row_of(timeline, ids[label])) == [label]
    for label in QUEUED_OR_RUNNING:
        assert badges(row_of(listed, ids[label])) == [label]


def test_all_commands_have_the_labels_of_the_pages(ops: InProcessShop, ids: dict[str, str]) -> None:
    listed, indexed = flask(ops, "list"), flask(ops, "list", "--tag", "staged")

    for label in LABELS:
        sentence = flask(ops, "explain", ids[label]).splitlines()[0].lower()
        assert label in sentence
        assert ("is waiting" in sentence) == (label == "waiting")
        assert re.search(rf"^(state|outcome):? +{label}", flask(ops, "show", ids[label]), re.MULTILINE)
        assert re.search(rf"{ids[label]} .* staged +{label}", indexed)
    for label in QUEUED_OR_RUNNING:
        assert re.search(rf"{ids[label]} .* staged +{label}", listed)


@pytest.mark.usefixtures("ids")
@pytest.mark.parametrize(("label", "count"), [("Ready", 1), ("Delayed", 5), ("In line", 1), ("Running", 1)])
def test_a_label_has_the_same_count_everywhere(ops: InProcessShop, browser: Browser, label: str, count: int) -> None:
    table = [re.split(r"\s{2,}", line) for line in flask(ops, "status").splitlines()]
    header, row = (next(cells for cells in table if cells[0] == first) for first in ("Queue", "staged"))

    assert row[header.index(label)] == str(count)
    assert f"{label} {count} " in browser.open("queues/staged").text
    assert f"{label} {count} " in browser.open("jobs?q=queue:staged").text
    for page in (browser.open(), browser.open("queues")):
        cell = re.search(rf'data-label="{label.lower()}"><a href="([^"]*staged[^"]*)">{count}<', page.html)
        assert f">{label}</th>" in page.html
        assert cell is not None
        assert len(browser.open(cell[1].replace("&amp;", "&")).checkboxes) == count


@pytest.mark.parametrize("label", ["waiting", "in line"])
def test_a_tab_lists_only_the_jobs_with_its_label(browser: Browser, ids: dict[str, str], label: str) -> None:
    (address,) = re.findall(rf'<a href="([^"]*)" ?>{label.capitalize()} <b>1</b>', browser.open("jobs").html)

    page = browser.open(address.replace("&amp;", "&"))

    assert page.checkboxes == [("id", ids[label])]
    assert re.findall(r'aria-current="true">([\w ]+) <b>', page.html) == [label.capitalize()]
