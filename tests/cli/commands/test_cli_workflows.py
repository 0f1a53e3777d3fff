from __future__ import annotations

from typing import Any

import pytest

from flask_jobs.driver.envelope import Hook


def chain(shop: Any, *links: Any, **options: Any) -> Any:
    with shop.app.app_context():
        return shop.module.jobs.chain(links, **options)


def words(output: str) -> list[list[str]]:
    return [line.split() for line in output.splitlines() if line]


def test_show_lists_the_links_and_progress_of_a_chain(shop: Any) -> None:
    note, boom = shop.module.Note, shop.module.Boom
    dispatched = chain(shop, note("a"), note("b"), boom(), catch=note("sorry"))
    shop.invoke("work", "--once")

    document = shop.json("show", dispatched.chain)
    shown = words(shop.invoke("show", dispatched.chain).stdout)

    assert (document["chain"], document["link"], document["total"]) == (dispatched.chain, 2, 3)
    assert (document["job"]["name"], document["job"]["state"]) == ("shop.note", "ready")
    assert [link["name"] for link in document["waiting"]] == ["shop.boom"]
    assert document["catch"]["name"] == "shop.note"
    assert shown[:2] == [["chain", dispatched.chain], ["state", "at", "link", "2", "of", "3"]]
    assert [" ".join(row[:2]) for row in shown[-4:]] == ["1 ended", "2 shop.note", "3 shop.boom", "catch shop.note"]
    assert shown[-3][2:5] == [document["job"]["id"], "ready", "for"]


def test_show_reports_where_a_chain_stopped_and_the_state_of_its_catch_job(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    note = shop.module.Note
    dispatched = chain(shop, shop.module.Boom(), note("b"), catch=note("sorry"))
    shop.invoke("work", "--once", "--tries", "1")
    (sorry,) = shop.json("list")["jobs"]

    stopped = shop.invoke("show", dispatched.chain).stdout.splitlines()
    shop.invoke("work", "--once")
    later = shop.invoke("show", dispatched.chain).stdout.splitlines()

    assert stopped[1].split() == ["state", "stopped", "at", "link", "1", "of", "2"]
    assert stopped[-2].split()[:2] == ["2", "shop.note"]
    assert stopped[-2].rstrip().endswith(" not queued, blocked")
    assert stopped[-1].split()[:4] == ["catch", "shop.note", sorry["id"], "ready"]
    assert (shop.notes, later[-1].split()) == (["boom", "sorry"], ["catch", "has", "ended,", "if", "any"])


def test_explain_reports_where_and_why_a_chain_stopped(shop: Any) -> None:
    dispatched = chain(shop, shop.module.Note("a"), shop.module.Boom("no card"), shop.module.Note("c"))
    shop.invoke("work", "--once")
    shop.invoke("work", "--once", "--tries", "1")

    explanation = shop.invoke("explain", dispatched.chain).stdout.splitlines()

    assert explanation[0].startswith("The chain has stopped at link 2 of 3, the job ")
    assert "Failed permanently now after 1 attempt with ValueError: no card." in explanation[0]
    assert "attempt 1 raised an error" in explanation[1]
    assert shop.json("explain", dispatched.chain)["explanation"] == explanation[0]


def test_show_and_explain_report_batch_counts(shop: Any) -> None:
    with shop.app.app_context():
        members = [shop.module.Note("a"), shop.module.Note("b"), shop.module.Boom()]
        batch = shop.module.jobs.batch(members, name="May", allow_failures=True).id
    shop.invoke("work", "--once")

    document = shop.json("show", batch)
    shown = words(shop.invoke("show", batch).stdout)

    assert (document["id"], document["total"], document["pending"], document["done"]) == (batch, 3, 2, 1)
    assert ["batch", batch] in shown
    assert ["succeeded", "1"] in shown
    assert shop.invoke("explain", batch).stdout.startswith(
        "1 of 3 batch members have ended: 1 succeeded, 0 failed, 0 skipped. It was dispatched "
    )


def test_show_reports_chain_and_batch_membership(shop: Any) -> None:
    first = chain(shop, shop.module.Note("a"), shop.module.Note("b"))
    with shop.app.app_context():
        batch = shop.module.jobs.batch([shop.module.Note("c")])
    (member,) = [job["id"] for job in shop.json("list")["jobs"] if job.get("batch") == batch.id]

    link = words(shop.invoke("show", first.id).stdout)
    other = words(shop.invoke("show", member).stdout)

    assert ["link", "1", "of", "2"] in link
    assert ["batch", batch.id] in other
    assert not [line for line in link + other if line[0] == "callback"]


@pytest.mark.parametrize("command", ["show", "explain"])
def test_id_of_a_retried_job_resolves_to_its_retry(shop: Any, command: str) -> None:
    (old,) = shop.fail(1)
    shop.dispatch(shop.module.Note("another"))
    new = shop.json("retry", old)["retried"][0]["new_id"]
    shop.reserve(count=10)

    old_result, new_result = shop.invoke(command, old.upper()), shop.invoke(command, new)
    document = shop.json(command, old)

    assert old_result.exit_code == 0
    assert old_result.stdout == f"{old} failed and was retried as {new}.\n{new_result.stdout}"
    assert (document["id"], document["retried_from"], document["state"]) == (new, old, "running")


def test_original_id_resolves_to_the_latest_retry(shop: Any) -> None:
    (first,) = shop.fail(1)
    second = shop.json("retry", first)["retried"][0]["new_id"]
    shop.fail(0)
    third = shop.json("retry", second)["retried"][0]["new_id"]

    assert shop.invoke("show", first).stdout.startswith(f"{first} failed and was retried as {third}.\n")
    assert shop.json("explain", first)["id"] == third


def test_explain_reports_the_failure_of_a_retry(shop: Any) -> None:
    old = shop.dispatch(shop.module.Boom())
    shop.invoke("work", "--once", "--tries", "1")
    shop.json("retry", old)
    shop.invoke("work", "--once", "--tries", "1")

    assert "Failed permanently" in shop.invoke("explain", old).stdout.splitlines()[1]


@pytest.mark.parametrize("hook", ["none", "ran", "raised", "pending"])
def test_show_reports_the_state_of_the_failed_hook(shop: Any, hook: str) -> None:
    (job_id,) = shop.fail(1)
    with shop.driver() as driver:
        driver.note_hook(job_id, Hook(hook))

    shown = [line[1:] for line in words(shop.invoke("show", job_id).stdout) if line[0] == "failed()"]

    labels = {"ran": "has run", "raised": "raised an error", "pending": "has not run yet"}
    assert shown == ([labels[hook].split()] if hook in labels else [])


def test_expired_lease_is_shown_as_ended(shop: Any, monkeypatch: pytest.MonkeyPatch, travel) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"database": {"retry_after": 0.01}}
    job_id = shop.dispatch(shop.module.Note("x"))
    shop.reserve()
    travel(17)
    monkeypatch.setenv("COLUMNS", "120")

    assert "ready, lease ended 1" in shop.invoke("list").stdout
    assert "ready, lease ended 1" in shop.invoke("show", job_id).stdout


def test_retrying_a_single_unknown_id_prints_only_the_error(shop: Any) -> None:
    result = shop.invoke("retry", "nonsense")

    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == "Error: No failed job has the id 'nonsense' on connection 'database'.\n"


def test_traceback_starts_in_application_code(shop: Any) -> None:
    job_id = shop.dispatch(shop.module.Boom("no card"))
    logged = shop.work("--tries", "1").stderr.splitlines()

    lines = shop.json("show", job_id)["error"]["traceback"].splitlines()

    assert lines[0] == "Traceback (most recent call last):"
    assert "shop.py" in lines[1]
    assert lines[-1] == "ValueError: no card"
    start = logged.index(lines[0])
    assert "failed: ValueError: no card" in logged[start - 1]
    assert logged[start : start + len(lines)] == lines


def test_dispatch_is_logged_without_an_attempt_number(shop: Any) -> None:
    dispatched = chain(shop, shop.module.Note("a"), shop.module.Note("b"))

    log = shop.work("--once", "-v").stderr

    (dispatch_line,) = [line for line in log.splitlines() if line.endswith("dispatched")]
    assert "shop.note (queue default) dispatched" in dispatch_line
    assert f"[job:{dispatched.id}] shop.note (queue default, attempt 1) succeeded" in log
