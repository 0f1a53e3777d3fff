"""A planned failover of each topology, under two supervisors and a web process that keeps dispatching."""

import time
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.failovers.deployment import THREADS, TRAFFIC, Deployment
from tests.failovers.topologies import Cluster, Mariadb, Postgresql, Sentinel

TOPOLOGIES = [
    Sentinel,
    Cluster,
    pytest.param(Postgresql, marks=pytest.mark.release),
    pytest.param(Mariadb, marks=pytest.mark.release),
]

SCHEDULES = ("latest-tick", "every-tick")


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(params=TOPOLOGIES, ids=lambda topology: topology.__name__.lower())
def topology(request, stack):
    return request.param(stack)


@pytest.fixture
def shop(tmp_path, stack, topology):
    shop = Deployment(tmp_path, stack, settings=topology.settings, web_settings=topology.web_settings)
    shop.install()
    shop.start_supervisor("first")
    shop.start_supervisor("second")
    shop.start_web("web")
    for host in shop.supervisors:
        shop.dispatch("mail", queue=host)
        shop.wait_for(f"{host} to start", lambda host=host: shop.events("end", host=host))
    return shop


@pytest.mark.timeout(400)
def test_a_planned_failover_loses_nothing_and_repeats_nothing(shop, topology):
    with shop.traffic():
        wait_for_work(shop, "before")
        topology.prepare()
        hold_jobs_at_gates(shop)

        topology.begin_failover()
        began_at = time.monotonic()
        first_tick_during = int(time.time()) + 1
        release_held_jobs(shop)
        if topology.has_outage:
            meet_the_outage(shop, began_at)
        else:
            wait_for_work(shop, "during")
        shop.wait_for("a tick to fall due", lambda: time.time() > first_tick_during)
        topology.finish_failover()
        finished_at = time.monotonic()

        wait_for_work(shop, "after")
        shop.open_gate("after")
    last_tick = max(list_ticks(shop))
    shop.wait_for("the store to be empty", lambda: shop.backlog()["queued"] == 0)
    backlog = shop.backlog()
    exit_codes = shop.stop_supervisors()

    faults = {
        "lost jobs": find_lost_jobs(shop),
        "repeated jobs and ticks": find_repeated_jobs(shop),
        "lost ticks": find_lost_ticks(shop, last_tick),
        "jobs that entered a taken lock": find_overlaps(shop),
        "jobs that lost an attempt": find_lost_attempts(shop),
        "restarted workers": find_restarts(shop),
        "errors after the failover": find_lasting_errors(shop, finished_at),
        "failed jobs": backlog["failed"],
        "unpaid orders": backlog["unpaid"],
    }
    assert not any(faults.values()), "\n".join(f"{name}: {found!s:.300}" for name, found in faults.items())
    assert set(exit_codes) == {0}


def wait_for_work(shop, phase):
    """Wait until new jobs of each kind and new ticks have succeeded, and each worker has taken a lock and written."""
    since = time.monotonic()
    now = time.time()
    for host in shop.supervisors:
        for kind in ("book", "pay"):
            shop.dispatch(kind, queue=host)

    def count_new_jobs(**fields):
        new = {line["label"] for line in shop.events("accepted", since=since) if line["sent_at"] >= since}
        return sum(line["label"] in new for line in shop.events("end", since=since, **fields))

    def has_ticked(schedule):
        return any(line["due"] > now for line in shop.events("end", kind=schedule))

    for kind in TRAFFIC:
        shop.wait_for(f"{kind} jobs {phase} the failover", lambda kind=kind: count_new_jobs(kind=kind) >= TRAFFIC[kind])
    for host in shop.supervisors:
        shop.wait_for(
            f"jobs on {host} {phase} the failover",
            lambda host=host: count_new_jobs(host=host, kind="book") and count_new_jobs(host=host, kind="pay"),
        )
    shop.wait_for(f"ticks {phase} the failover", lambda: all(map(has_ticked, SCHEDULES)))


def hold_jobs_at_gates(shop):
    """Ensure that the failover finds jobs at each stage of their run, however fast or slow it is."""
    # This job holds its lock throughout, while one on each worker keeps trying to take it.
    shop.dispatch("audit", gate="after")
    shop.wait_for("the holder of the lock", lambda: shop.events("gate", gate="after"))
    for host in shop.supervisors:
        shop.dispatch("audit", queue=host)
        shop.dispatch("refund", queue=host, gate_before_start="during")  # has yet to load its row and take its lock
        shop.dispatch("refund", queue=host, gate="during")  # has yet to release its lock and be acknowledged
        shop.dispatch("pay", queue=host, gate="during")  # has yet to write
    shop.wait_for("jobs at the gate", lambda: len(shop.events("gate", gate="during")) == 3 * len(shop.supervisors))


def release_held_jobs(shop):
    """Let the jobs at the gate run into the failover."""
    shop.open_gate("during")
    shop.wait_for("the jobs from the gate", lambda: len(shop.events("exit")) >= 3 * len(shop.supervisors))


def meet_the_outage(shop, since):
    """Wait until each process has been refused a write, including two that start only now."""
    running = list(shop.supervisors)
    shop.start_supervisor("late")
    shop.start_web("late-web")
    shop.in_background(lambda: shop.dispatch("mail", web="late-web"))

    def has_failed_to_write(host):
        return any("read-only" in line["error"] for line in shop.events("error", since=since, host=host))

    for host in running:
        shop.wait_for(f"a job on {host} to fail to write", lambda host=host: has_failed_to_write(host))
    for host in ("web", "late-web"):
        shop.wait_for(f"a dispatch on {host} to fail", lambda host=host: shop.events("store error", host=host))
    shop.wait_for("the late supervisor to report the outage", lambda: "read-only" in shop.log("late"))


def find_lost_jobs(shop):
    succeeded = {line["label"] for line in shop.events("end")}
    return [line["label"] for line in shop.events("accepted") if line["label"] not in succeeded]


def find_repeated_jobs(shop):
    """A job may start again only after it has raised. A tick's label is its due time."""
    starts = Counter(line["label"] for line in shop.events("begin"))
    errors = Counter(line["label"] for line in shop.events("error"))
    return [label for label, count in starts.items() if count > 1 + errors[label]]


def list_ticks(shop):
    return {int(line["due"]) for line in shop.events("end", kind="every-tick")}


def find_lost_ticks(shop, last_tick):
    """Later ticks may have been left in the store by the shutdown."""
    fired = list_ticks(shop)
    return sorted(set(range(min(fired), last_tick)) - fired)


def find_overlaps(shop):
    holders = Counter()
    overlaps = []
    for line in shop.events("begin", "end", "error"):
        if "lock" in line:
            holders[line["lock"]] += 1 if line["event"] == "begin" else -1
            if line["event"] == "begin" and holders[line["lock"]] > line["limit"]:
                overlaps.append(line["label"])
    return overlaps


def find_lost_attempts(shop):
    """Only an error in a job's own queries uses an attempt."""
    errors = Counter()
    lost = []
    for line in shop.events("begin", "error"):
        if line["event"] == "error":
            errors[line["label"]] += 1
        elif line["attempt"] != 1 + errors[line["label"]]:
            lost.append(line["label"])
    return lost


def find_restarts(shop):
    return [host for host in shop.supervisors if len({line["pid"] for line in shop.events("begin", host=host)}) != 1]


def find_lasting_errors(shop, since):
    """No request may fail. Each thread of a worker may have taken a connection to the old primary before one failed."""
    errors = [line["body"] for line in shop.events("rejected") if line["sent_at"] >= since]
    for host in shop.supervisors:
        errors += [line["error"] for line in shop.events("error", since=since, host=host)[THREADS:]]
    return errors
