"""Bulk cancellations while the workers of both releases are busy. Only the `upgrade` rows collect this file.

Each release dispatches series of jobs, such as one partition or one chain. The cancellations find them in three stages:
`paused` series have not started, the first job of `held` ones is running, and `moving` ones race with the cancellation.
"""

import json
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path

import pytest

from tests.matrix.releases import HAS_HISTORY, PYTHONS, listed, recorded_events, run, worker
from tests.support.processes import wait_until

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.skipif(not HAS_HISTORY, reason="jobs are indexed by their tags since 0.4.0"),
]

OPTIONS = "--threads 7 --sleep 0.2"
"""Three threads of each worker run the first jobs of the held series."""


@pytest.fixture
def events(monkeypatch):
    monkeypatch.setenv("FLASK_APP", "rolling_cancellations")
    with recorded_events() as events:
        yield events


@pytest.mark.usefixtures("_store")
def test_both_releases_honour_a_bulk_cancellation(events):
    run("old", "jobs init-db")
    run("old", "jobs pause default")
    with worker("old", OPTIONS), worker("new", OPTIONS):
        try:
            keep_workers_busy(events)
            cancelled = cancel_two_customers(events)
            statuses = replace_unique_jobs(events)
        finally:
            Path("held").touch()
            Path("moving").touch()
        run("old", "jobs resume default")
        remaining = events.labels("accepted") - cancelled - find_unreachable_links(events, cancelled)
        events.wait_for_jobs(remaining)
        wait_until(lambda: not listed("old", "list"), what="the store to be empty")

    replaced = {label for label, status in statuses.items() if status == "pushed"}
    assert find_certain_cancellations(events) & remaining <= find_jobs_in_broker(events)
    assert cancelled & events.labels("accepted", customer="staying") == set()
    assert replaced == cancelled & set(statuses)
    # A replacement has the label of the cancelled job, and another customer.
    assert events.labels("begin", customer="returning") == replaced
    assert Counter(line["label"] for line in events.find("begin")) == Counter(remaining | replaced)
    assert find_series_out_of_order(events) == []
    for sender, release in product(PYTHONS, PYTHONS):
        assert events.labels("accepted", release=sender) & events.labels("end", release=release)
    check_outcomes(events, cancelled=cancelled, succeeded=remaining)
    check_batches(events, cancelled=cancelled)


def run_both(*, old, new):
    """Run a command on each release concurrently, and return their output."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(run, ("old", "new"), (old, new)))


def keep_workers_busy(events):
    run_both(old="prepare old new", new="prepare new old")
    for release in PYTHONS:
        wait_until(
            lambda release=release: len(events.find("begin", release=release, gate="held")) == 3,
            what=f"the held jobs on the {release} release",
        )
    run_both(old="load old", new="load new")


def cancel_two_customers(events):
    """Return the labels of the jobs that were reported as cancelled."""
    ids = json.loads(run("new", "cancel"))
    ids += json.loads(run("new", "jobs cancel --tag customer:command --force --json"))["cancelled"]
    labels = {line["id"]: line["label"] for line in events.find("accepted")}
    return {labels[job_id] for job_id in ids}


def replace_unique_jobs(events):
    """Let each release ask for the keys of the other's paused unique jobs, and return the statuses by label."""
    keys = {
        sender: " ".join(events.labels("accepted", release=sender, stage="paused", kind="unique")) for sender in PYTHONS
    }
    old, new = map(json.loads, run_both(old=f"replace {keys['new']}", new=f"replace {keys['old']}"))
    return old | new


def find_certain_cancellations(events):
    """Return the jobs of the two customers that no worker could have started."""
    return {
        line["label"]
        for line in events.find("accepted")
        if line["customer"] != "staying" and (line["stage"] == "paused" or (line["stage"] == "held" and line["number"]))
    }


def find_jobs_in_broker(events):
    """Return the jobs that may still be in RabbitMQ. They are not indexed yet, so a cancellation keeps them."""
    if os.environ.get("FLASK_JOBS_DEFAULT") != "rabbitmq":
        return set()
    return events.labels("accepted", kind="plain") | events.labels("accepted", kind="line")


def find_unreachable_links(events, cancelled):
    """A chain ends before its first cancelled link."""
    ended = set()
    unreachable = set()
    for link in events.find("accepted", kind="chain"):
        if link["label"] in cancelled:
            ended.add(link["series"])
        elif link["series"] in ended:
            unreachable.add(link["label"])
    return unreachable


def find_series_out_of_order(events):
    """In a partition, line or chain, each job ends before a later one begins. Jobs from a broker take any order."""
    ordered = {line["series"] for line in events.find("accepted") if line["kind"] in ("partition", "line", "chain")}
    in_broker = find_jobs_in_broker(events)
    faults = []
    for series in ordered:
        starts = events.find("begin", series=series)
        numbers = [line["number"] for line in starts if line["label"] not in in_broker]
        steps = [line["event"] for line in events.find("begin", "end", series=series)]
        if numbers != sorted(numbers) or steps != ["begin", "end"] * len(starts):
            faults.append((series, numbers, steps))
    return faults


def check_outcomes(events, *, cancelled, succeeded):
    """Check what the old release's `find_job` and commands say about the jobs."""
    labels = {line["id"]: line["label"] for line in events.find("accepted") if line["label"] in cancelled | succeeded}
    outcomes = json.loads(run("old", f"outcomes {' '.join(labels)}"))
    tagged = listed("old", "list", "--tag customer:command --limit 1000")
    listed_as_cancelled = {labels.get(job["id"]) for job in tagged if job["outcome"] == "cancelled"}

    expected = dict.fromkeys(cancelled, "cancelled") | dict.fromkeys(succeeded, "succeeded")
    assert dict(zip(labels.values(), outcomes, strict=True)) == expected
    assert cancelled & events.labels("accepted", customer="command") - listed_as_cancelled == set()
    assert listed("old", "failed") == []


def check_batches(events, *, cancelled):
    """Check that the old release lists each batch as finished, and counts its cancelled members as skipped."""
    batches = {batch["name"]: batch for batch in listed("old", "batches")}

    assert set(batches) == {line["series"] for line in events.find("accepted", kind="batch")}
    for series, batch in batches.items():
        *members, _callback = events.find("accepted", series=series)
        skipped = sum(member["label"] in cancelled for member in members)
        assert batch["finished_at"], series
        assert (batch["done"], batch["skipped"]) == (len(members) - skipped, skipped), series
