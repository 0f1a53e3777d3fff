from __future__ import annotations

import pytest

from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.errors import ConnectionLost
from flask_jobs.supervisor import leader
from flask_jobs.supervisor.leader import LeaderElection
from tests.support.processes import wait_until


def test_one_supervisor_leads_and_another_takes_over_when_it_exits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader, "ROUND_EVERY", 0.001)
    driver, done = MemoryDriver(), list[str]()
    second = LeaderElection(driver, [lambda: done.append("second")], last=lambda: done.append("last of second"))

    with LeaderElection(driver, [lambda: done.append("first")], last=lambda: done.append("last of first")):
        wait_until(lambda: done, what="the first round")
        second.__enter__()
        seen = len(done)
        wait_until(lambda: len(done) > seen + 20, what="further rounds")
        by_first = {*done}
    wait_until(lambda: "second" in done, what="the next supervisor")
    second.__exit__()

    assert by_first == {"first"}
    assert done.index("last of first") < done.index("second")
    assert done[-1] == "last of second"


def test_final_task_runs_even_if_the_supervisor_exits_before_the_first_round() -> None:
    done = list[str]()

    with LeaderElection(MemoryDriver(), [lambda: done.append("round")], last=lambda: done.append("last")):
        pass

    assert done == ["last"]


def test_a_brief_outage_during_the_startup_tasks_is_not_logged(monkeypatch, caplog) -> None:
    monkeypatch.setattr(leader, "ROUND_EVERY", 0.001)
    done = list[str]()

    def lose_connection() -> None:
        done.append("first")
        raise ConnectionLost("The store is unavailable.")

    with LeaderElection(MemoryDriver(), [lambda: done.append("round")], first=[lose_connection], last=list):
        wait_until(lambda: "round" in done, what="the next round")

    assert done[:2] == ["first", "round"]
    assert "Leader maintenance" not in caplog.text
