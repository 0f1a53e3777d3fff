"""Alerts about an outage of the store, from two supervisors whose timers are shortened."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import ExitStack, contextmanager

import pytest
from flask import Flask

from flask_jobs import Jobs, finding_closed, finding_opened
from flask_jobs.app_state import BoundConnection, current_state
from flask_jobs.operations.findings import Finding
from flask_jobs.supervisor import leader, outages
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import redis_server

OUTAGE = [("opened", "store", False), ("closed", "store", False)]


class Site:
    """Supervisors that reach one Redis through a proxy. Their checks also return `findings`."""

    def __init__(self, server, proxy, stack):
        self.server = server
        self.proxy = proxy
        self.stack = stack
        self.signals = []
        self.problems = []
        self.findings = []
        self.checks = 0

    def start_supervisor(self):
        app = Flask("shop")
        connections = {"redis": {"url": self.proxy.url}}
        app.config.update(SECRET_KEY="key", JOBS_CONNECTIONS=connections)
        Jobs(app)
        with app.app_context():
            state = current_state()
            driver = state.connections.driver("redis")
        self.stack.callback(driver.close)
        tasks = leader.LeaderTasks(BoundConnection(state, state.connections.settings("redis"), driver))
        supervisor = self.stack.enter_context(ExitStack())
        supervisor.enter_context(tasks.join_election())
        return supervisor

    def opened(self, sender, kind, problem, is_follow_up, **facts):
        self.problems.append(problem)
        self.signals.append(("opened", kind, is_follow_up))

    def closed(self, sender, kind, is_follow_up, **facts):
        self.signals.append(("closed", kind, is_follow_up))

    def wait_for_checks(self):
        seen = self.checks
        wait_until(lambda: self.checks > seen + 2, what="further checks")

    @contextmanager
    def hanging(self):
        self.proxy.freeze()
        try:
            yield
        finally:
            self.proxy.thaw()

    @contextmanager
    def unreachable(self):
        with socket.socket() as not_listening:
            not_listening.bind(("127.0.0.1", 0))
            self.proxy.target = not_listening.getsockname()[1]
            self.proxy.drop_clients()
            yield
            self.proxy.target = self.server.port

    @contextmanager
    def read_only(self):
        with self.server.client() as client:
            client.config_set("min-replicas-to-write", 1)
            yield
            client.config_set("min-replicas-to-write", 0)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(leader, "ROUND_EVERY", 0.1)
    monkeypatch.setattr(outages, "PROBE_EVERY", 0.05)
    monkeypatch.setattr(outages, "ALERT_AFTER", 2.0)
    monkeypatch.setattr(outages, "RESOLVE_AFTER", 0.3)
    monkeypatch.setattr(outages, "_SLOW_PROBE", 1.0)
    read_findings = leader.LeaderTasks._read_findings

    def read(tasks, sizes):
        findings = [*read_findings(tasks, sizes), *site.findings]
        site.checks += 1
        return findings

    monkeypatch.setattr(leader.LeaderTasks, "_read_findings", read)
    with redis_server(tmp_path) as server, proxy_to(server.port) as proxy, ExitStack() as stack:
        site = Site(server, proxy, stack)
        stack.enter_context(finding_opened.connected_to(site.opened))
        stack.enter_context(finding_closed.connected_to(site.closed))
        site.supervisors = [site.start_supervisor()]
        site.wait_for_checks()
        site.supervisors.append(site.start_supervisor())
        site.wait_for_checks()
        yield site


@pytest.mark.parametrize(
    ("fault", "said"), [("hanging", "not respond"), ("unreachable", "not respond"), ("read_only", "refuses writes")]
)
def test_an_outage_sends_one_alert_and_one_resolution_although_the_leader_changes(site, fault, said):
    with getattr(site, fault)():
        wait_until(lambda: site.signals, what="the alert")
        site.findings = [Finding("silent-host", "Silent."), Finding("stalled-jobs", "Unreachable.")]
        time.sleep(0.5)  # in which the other supervisor could alert too
    wait_until(lambda: len(site.signals) > 1, what="the resolution")
    site.supervisors[0].close()
    site.wait_for_checks()

    assert site.signals == OUTAGE
    assert said in site.problems[0]


def test_a_supervisor_that_starts_after_an_outage_reports_only_what_outlasts_it(site, monkeypatch):
    with site.read_only():
        wait_until(lambda: site.signals, what="the alert")
        site.findings = [Finding("silent-host", "Silent."), Finding("missed-runs", "Missed.")]
    wait_until(lambda: OUTAGE[1] in site.signals, what="the resolution")
    for supervisor in site.supervisors:
        supervisor.close()
    site.start_supervisor()
    site.wait_for_checks()
    assert sorted(site.signals) == sorted([*OUTAGE, ("opened", "missed-runs", True)])

    monkeypatch.setattr(outages, "CATCH_UP_FOR", 0.0)
    wait_until(lambda: ("opened", "silent-host", False) in site.signals, what="the remaining problem")


def test_a_brief_outage_sends_nothing(site, monkeypatch, caplog):
    monkeypatch.setattr(outages, "ALERT_AFTER", 20.0)
    with site.unreachable():
        wait_until(lambda: "Leader maintenance task failed" in caplog.text, what="a failed round")
    site.wait_for_checks()

    assert site.signals == []


def test_a_slow_receiver_is_not_an_outage(site):
    has_returned = threading.Event()

    def receive(sender, **facts):
        time.sleep(outages.ALERT_AFTER + 1)
        has_returned.set()

    with finding_opened.connected_to(receive):
        site.findings = [Finding("late-queue", "Late.")]
        wait_until(has_returned.is_set, what="the receiver")
    site.wait_for_checks()

    assert site.signals == [("opened", "late-queue", False)]


def test_a_blocked_log_holds_back_neither_the_alert_nor_later_checks(site, monkeypatch):
    unblocked = threading.Event()
    site.stack.callback(unblocked.set)
    monkeypatch.setattr("logging.Logger.handle", lambda logger, record: unblocked.wait(60))

    with site.read_only():
        wait_until(lambda: site.signals, what="the alert")
    wait_until(lambda: len(site.signals) > 1, what="the resolution")
    site.wait_for_checks()

    assert site.signals == OUTAGE


def test_brief_outages_that_keep_recurring_do_not_hold_back_alerts_forever(site, monkeypatch):
    monkeypatch.setattr(outages, "ALERT_AFTER", 600.0)
    monkeypatch.setattr(outages, "RESOLVE_AFTER", 600.0)  # the store never stays healthy for long enough
    with site.read_only():
        time.sleep(1.0)  # in which rounds and probes fail
    site.wait_for_checks()
    site.findings = [Finding("late-queue", "Late.")]
    monkeypatch.setattr(outages, "CATCH_UP_FOR", 0.0)

    wait_until(lambda: site.signals, what="the alert")

    assert site.signals == [("opened", "late-queue", False)]
