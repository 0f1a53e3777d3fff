"""A planned Sentinel failover while both releases dispatch and work. Only the `upgrade` rows collect this file.

A release before 0.7.0 keeps writing to the old primary, which discards those writes. It loses the jobs that it
dispatches meanwhile, and the jobs that it runs meanwhile run again. No job that this release accepts may be lost.
"""

import json
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from itertools import product

import pytest

from tests.failovers.topologies import Sentinel
from tests.matrix.releases import PYTHONS, listed, recorded_events, run, running, worker
from tests.support.processes import wait_until

KINDS = ("plain", "unique", "partition", "line", "chain", "batch")

LEASE = 15
"""Seconds. A job whose acknowledgement was discarded holds up its partition or line for this long."""

OPTIONS = "--threads 4 --sleep 0.2"


@pytest.fixture
def topology(monkeypatch):
    with ExitStack() as stack:
        topology = Sentinel(stack)
        connection = {**topology.settings["JOBS_CONNECTIONS"]["redis"], "driver": "redis", "retry_after": LEASE}
        monkeypatch.setenv("FLASK_APP", "rolling_traffic")
        monkeypatch.setenv("FLASK_JOBS_DEFAULT", "redis")
        monkeypatch.setenv("FLASK_JOBS_CONNECTIONS", json.dumps({"redis": connection}))
        yield topology


@pytest.fixture
def events():
    with recorded_events() as events:
        yield events


@pytest.mark.timeout(400)
def test_a_planned_failover_keeps_the_jobs_of_this_release_and_the_workers_of_both(topology, events):
    run("old", "jobs init-db")
    with worker("old", OPTIONS), worker("new", OPTIONS):
        with running("old", "send old"), running("new", "send new"):
            wait_for_work(events)
            replicated_at = wait_for_replication(events)
            topology.begin_failover()
            topology.finish_failover()
            finished_at = time.monotonic()
            wait_for_work(events)

        at_risk = {
            line["label"]
            for line in events.find("accepted", release="old")
            if line["at"] > replicated_at and line["sent_at"] < finished_at
        }
        events.wait_for_jobs(events.labels("accepted") - at_risk)
        wait_until(lambda: not listed("new", "list"), what="the store to be empty")

    assert at_risk
    assert find_repeated_jobs(events, release="new") == []
    assert find_series_out_of_order(events) == []
    for release in PYTHONS:
        assert len({line["pid"] for line in events.find("begin", release=release)}) == 1
        assert listed(release, "list") == listed(release, "failed") == []
        assert [batch for batch in listed(release, "batches", "--limit 100000") if not batch["finished_at"]] == []


def wait_for_work(events):
    """Wait until the worker of each release has run new jobs of each kind from the sender of each release."""
    since = time.monotonic()

    def list_combinations():
        accepted = {line["label"]: line for line in events.find("accepted") if line["sent_at"] >= since}
        runs = [(accepted[line["label"]], line) for line in events.find("end") if line["label"] in accepted]
        return {(dispatch["release"], dispatch["kind"], end["release"]) for dispatch, end in runs}

    expected = set(product(PYTHONS, KINDS, PYTHONS))
    wait_until(lambda: list_combinations() == expected, what="each kind of job on both releases", interval=0.2)


def wait_for_replication(events):
    """Return a time up to which the replicas have all writes. A dispatch of this release waits for them."""
    now = time.monotonic()
    wait_until(lambda: events.find("accepted", release="new")[-1]["sent_at"] > now, what="a dispatch", interval=0.05)
    return now


def find_repeated_jobs(events, *, release):
    starts = Counter(line["label"] for line in events.find("begin", release=release))
    return [label for label, count in starts.items() if count > 1]


def find_series_out_of_order(events):
    """Apart from repeated runs, the partitions and chains that this release has dispatched keep their order."""
    ordered = {
        line["series"] for kind in ("partition", "chain") for line in events.find("accepted", release="new", kind=kind)
    }
    starts = defaultdict(list)
    for line in events.find("begin"):
        if line["number"] not in starts[line["series"]]:
            starts[line["series"]].append(line["number"])
    return [series for series in ordered if starts[series] != sorted(starts[series])]
