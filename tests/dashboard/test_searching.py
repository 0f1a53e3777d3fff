"""Dashboard search: filters, role restrictions, and bulk actions on the results."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import HealthCheck, given, settings

from flask_jobs import Access
from flask_jobs.cli import jobs_cli
from tests.support.apps import Burst, InProcessShop, Note
from tests.support.searches import any_search

from .conftest import Browser


def count_matches(browser: Browser, search: str, page: str = "jobs", *, state: str = "") -> int:
    """Return the number of jobs that match the search."""
    document = json.loads(browser.open(f"{page}?q={quote(search)}&state={state}&json").html)
    return len(document["jobs" if page == "jobs" else "failed"])


@settings(max_examples=15, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(text=any_search())
@pytest.mark.ci
def test_arbitrary_search_text_returns_200(browser: Browser, text: str) -> None:
    addresses = [
        f"{page}q={quote(text, errors='replace')}"
        for page in ("jobs?", "jobs?state=finished&", "failures?", "search?", "retries?")
    ]

    assert {browser.open(address).status for address in addresses} <= {200}


def test_a_search_finds_jobs_by_a_field_and_by_time(browser: Browser) -> None:
    assert [
        count_matches(browser, text) for text in ("word=now", "word=now since:2h", "word=now until:2h", "word=no")
    ] == [
        1,
        1,
        0,
        0,
    ]
    assert [count_matches(browser, text, "failures") for text in ("word=one", "since:1h", "until:1h")] == [1, 2, 0]


def test_sensitive_fields_are_not_searchable(ops: InProcessShop, browser: Browser) -> None:
    class Secret(Note):
        sensitive = ("word",)

    ops.jobs.register("shop.secret")(Secret)
    ops.jobs.dispatch(Secret("4111"))

    assert [count_matches(browser, text) for text in ("secret", "word=4111", "word=[hidden]")] == [1, 0, 0]


def test_view_role_cannot_search_by_argument(ops: InProcessShop) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("bob", "view")), url_prefix="/ops")
    browser = Browser(ops.app, "/ops/")

    assert count_matches(browser, "word=now") == count_matches(browser, "word=other") == count_matches(browser, "")
    assert "The 'view' role cannot search by argument or partition key." in browser.open("jobs?q=word=now").text


def test_bulk_actions_respect_argument_and_time_filters(ops: InProcessShop, browser: Browser) -> None:
    retried = browser.press(browser.open("failures?q=since:2h+word=one"), "Retry all matching")
    assert "1 job retried." in retried.text
    assert len(ops.driver().failed()) == 1

    page = browser.open("jobs?q=word=now+since:1h")
    browser.press(browser.press(page, "Cancel all matching"), "Cancel all")

    assert count_matches(browser, "word=now") == 0
    assert count_matches(browser, "word=later") == 1
    log = browser.open("log").text
    assert "word=… since:1h" in log
    assert "word=now" not in log


@pytest.mark.parametrize("page", ["jobs", "failures"])
def test_invalid_search_offers_no_bulk_actions(browser: Browser, page: str) -> None:
    response = browser.open(f"{page}?q=since:soon")

    assert "such as since:2h" in response.text
    assert "such as since:2h" in json.loads(browser.open(f"{page}?q=since:soon&json").html)["problem"]
    assert not [button for button in response.buttons if "all" in button]


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("nname:x", "Unknown search filter 'nname'. Did you mean 'name:x'?"),
        ("state:fail", "choose the state above the list, such as 'failed'"),
        ("queue:dfault", "There are no jobs in queue 'dfault'. Did you mean 'default'?"),
        ("queue:elsewhere", ""),
        ("shop:x", ""),
    ],
)
@pytest.mark.parametrize("page", ["jobs", "jobs?state=finished", "failures"])
def test_misspelt_filter_gets_a_hint(browser: Browser, page: str, text: str, hint: str) -> None:
    address = f"{page}{'&' if '?' in page else '?'}q={text}"

    assert hint in browser.open(address).text.replace("\N{RIGHT SINGLE QUOTATION MARK}", "'")
    assert bool(json.loads(browser.open(f"{address}&json").html)["problem"]) is bool(hint)


def test_since_filter_does_not_scan_older_failures(browser: Browser, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_jobs.operations.jobs.browsing.SEARCHED_JOBS", 1)

    assert "Search further" in browser.open("failures?q=since:1h+nothing").text
    assert "Search further" not in browser.open("failures?q=since:9998-01-01").text


def test_metrics_endpoint_serves_prometheus_metrics(browser: Browser) -> None:
    response: Any = browser.open("metrics")

    assert response.status == 200
    assert "flask_jobs_queue_jobs{" in response.html


def test_finished_jobs_are_searchable_by_argument_if_keep_fields_is_set(
    open_shop: Callable[..., InProcessShop],
) -> None:
    shop = open_shop(JOBS_CONNECTIONS={"database": {"keep_fields": True}})
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada@shop", "act")), url_prefix="/ops")
    browser = Browser(shop.app, "/ops/")

    @shop.jobs.task("shop.order", sensitive=["card"])
    def order(number: int, card: str) -> None:
        """Take an order."""

    with shop.context():
        for number in range(150):
            shop.jobs.dispatch(order(number, "4111"))
        result = shop.app.test_cli_runner().invoke(jobs_cli, ["work", "--in-process", "--stop-when-empty"])
        assert result.exit_code == 0, result.output

        searches = ("number=7", "number=149", "order number=151", "card=4111")
        counts = [count_matches(browser, text, state="finished") for text in searches]
        page = browser.open("jobs?state=finished&q=number=7")

    assert counts == [1, 1, 0, 0]
    assert "number=7" in page.text


def test_search_matches_errors_partition_keys_and_short_ids_in_every_state(
    ops: InProcessShop, browser: Browser
) -> None:
    @ops.jobs.task("sync", backoff=600, partition_key=lambda n: f"Account:{n}")
    def sync(n: int) -> None:
        raise ValueError("burst pipe")

    job_id = ops.jobs.dispatch(sync(7)).id
    ops.jobs.dispatch(Burst("fine", times=0))
    ops.app.test_cli_runner().invoke(jobs_cli, ["work", "--in-process", "--stop-when-empty"])

    def counts(text: str) -> list[int]:
        document = json.loads(browser.open(f"search?json&q={quote(text)}").html)
        return [len(document[state]) for state in ("jobs", "failed", "finished")]

    assert counts("burst") == [1, 2, 1]
    assert counts('error:"burst two"') == [0, 1, 0]
    assert counts("account:7") == counts("partition:account:7") == [1, 0, 0]
    assert counts(f"{job_id[:8]}…{job_id[-6:]}\r\n".upper()) == [1, 0, 0]
    assert "sync n=7 ValueError burst pipe" in browser.open("search?q=burst").text
    assert browser.open(f"search?q={job_id.upper()}").address.endswith(f"/jobs/{job_id}")


def test_viewers_cannot_probe_partition_keys(ops: InProcessShop) -> None:
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("bob", "view")), url_prefix="/ops")
    ops.jobs.dispatch(ops.jobs.task("sync", partition_key=lambda: "account:7")(lambda: None)())

    assert [count_matches(Browser(ops.app, "/ops/"), text) for text in ("sync", "account", "partition:account:7")] == [
        1,
        0,
        0,
    ]


def test_commands_accept_pasted_ids_and_causes(ops: InProcessShop) -> None:
    run = partial(ops.app.test_cli_runner().invoke, jobs_cli)
    first, second = (job.envelope.id for job in ops.driver().failed())
    cause = json.loads(run(["failed", "--by-cause", "--json"]).stdout)["causes"][0]["cause"]

    assert first in run(["show", f"{first.upper()} \r"]).stdout
    assert first in run(["failed", "--cause", cause[:8].upper()]).stdout
    assert run(["show", "-"], input=f"{first} {second}").exit_code == 2
    assert run(["retry", "-"], input="").stdout == ""
    assert "2 retried." in run(["retry", "-"], input=f"{first}\r\n{second[:8]}…{second[-6:]}\r\n").stdout


def test_forms_and_options_share_one_duration_syntax(ops: InProcessShop, browser: Browser) -> None:
    address, fields = browser.open("queues").forms["queues/pause"]

    assert "for 90 min" in browser.open(address, method="POST", data={**dict(fields), "seconds": "1H30m"}).text
    assert "0 failed jobs" in ops.app.test_cli_runner().invoke(jobs_cli, ["flush", "--hours=1w", "--force"]).stdout


def test_batch_id_in_an_error_message_is_not_treated_as_batch_membership(ops: InProcessShop, browser: Browser) -> None:
    batch, order_id = ops.jobs.batch([Burst("member")]), uuid.uuid4()
    outsider = ops.jobs.dispatch(Burst(f"{order_id} {batch.id}")).id
    ops.work()

    assert "1 job retried." in browser.press(browser.open(f"batches/{batch.id}"), "Retry failed jobs").text
    assert outsider in browser.open(f"search?q={order_id}").html
