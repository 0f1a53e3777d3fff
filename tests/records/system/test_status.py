"""What `jobs.workers()` and `jobs.find_job()` report while a real supervisor runs."""

from __future__ import annotations

import signal
from datetime import UTC, datetime, timedelta

import psutil
import pytest

from tests.records.system import app
from tests.support.processes import wait_until

from .app import jobs
from .test_kills import find

pytestmark = pytest.mark.parametrize("site_on_each_store", ["sqlite"], indirect=True)


def workers(shop, queue=None):
    with shop.app.app_context():
        return jobs.workers(queue)


def test_workers_are_listed_by_queue_and_pool_until_their_supervisor_exits(shop):
    shop.config["JOBS_POOLS"] = {"mail": {"queue": "mail"}, "main": {"queue": "default,reports", "processes": 2}}
    supervisor = shop.supervise("--preload")

    listed = wait_until(lambda: found if len(found := workers(shop)) == 3 else None, what="all workers to report")
    pools = {queue: [worker.pool for worker in workers(shop, queue)] for queue in ("mail", "reports", "unserved")}
    processes = {child.pid for child in psutil.Process(supervisor.pid).children(recursive=True)}
    supervisor.send(signal.SIGTERM)

    assert sorted((worker.pool, worker.queues) for worker in listed) == [
        ("mail", ("mail",)),
        *[("main", ("default", "reports"))] * 2,
    ]
    assert len({worker.pid for worker in listed} & processes) == 3
    assert pools == {"mail": ["mail"], "reports": ["main", "main"], "unserved": []}
    assert (supervisor.wait(), workers(shop)) == (0, [])


def test_a_plain_job_has_its_details_once_the_supervisor_has_recorded_it(shop):
    began = datetime.now(UTC)
    ids = shop.dispatch(app.say("hello"), app.skipped(), queue="mail")

    # The supervisor records finished jobs before it exits.
    assert shop.supervise("--queue", "mail", "--stop-when-empty").wait() == 0

    infos, margin = [find(shop, job_id) for job_id in ids], timedelta(seconds=app.CLOCK_TOLERANCE)
    assert [(info.state, info.name, info.queue, info.reason) for info in infos] == [
        ("ended", "say", "mail", None),
        ("ended", "skipped", "mail", "skipped"),
    ]
    for info in infos:
        assert began - margin <= info.started_at <= info.ended_at + margin
        assert info.ended_at <= datetime.now(UTC) + margin
