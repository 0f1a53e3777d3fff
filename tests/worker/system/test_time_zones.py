"""A job starts on time even if the web server and the workers are in different time zones."""

from __future__ import annotations

import json
from datetime import datetime

import pytest

from flask_jobs.errors import InvalidArgument
from tests.support.faults.app import Brief
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def test_delays_are_correct_when_web_and_worker_time_zones_differ(site: Site) -> None:
    site.work(TZ="Asia/Kolkata").started()

    web = site.flask("dispatch-for-later", TZ="America/Phoenix")
    assert web.wait() == 0, web.log
    expected = json.loads(web.output)
    wait_until(lambda: len(site.ledger("end")) == len(expected))

    began = {line["label"]: line["at"] for line in site.ledger("begin")}
    late = {label: began[label] - due for label, due in expected.items()}
    assert set(late) == {"seconds", "duration", "in Berlin", "in Lord Howe"}
    assert min(late.values()) > -0.01, late
    assert max(late.values()) < 60, late  # a wrong time zone is off by 30 minutes or more


def test_a_naive_datetime_is_rejected_and_nothing_is_stored(site: Site) -> None:
    with pytest.raises(InvalidArgument, match="without a time zone"):
        site.dispatch(Brief(), delay=datetime(2031, 1, 1))

    assert site.sizes() == (0, 0, 0, 0)
