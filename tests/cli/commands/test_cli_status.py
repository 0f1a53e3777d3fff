from __future__ import annotations

import re
import signal
import sqlite3
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pytest

from flask_jobs.operations.notes.deploys import read_deploys
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to
from tests.support.servers import own_prefix, required_redis

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("running_clock")]


def dispatch_overdue(shop: Any, queue: str) -> None:
    """Dispatch a job that has been due for ten minutes."""
    job_id = shop.dispatch(shop.module.Note("x"), queue=queue)
    with closing(sqlite3.connect(shop.folder / "shop.sqlite")) as connection, connection:
        connection.execute("UPDATE flask_jobs SET pushed_at = pushed_at - 600 WHERE id = ?", [job_id])


def test_status_lists_findings_first(shop: Any) -> None:
    dispatch_overdue(shop, "mail")

    result, document = shop.invoke("status"), shop.json("status")

    title, first, empty, *_ = result.stdout.splitlines()
    assert title == "! No worker serves queue mail"
    assert first.startswith("  Its oldest job has been due for 10 min. Start a worker")
    assert (result.exit_code, empty) == (0, "")
    assert [(finding["kind"], finding["subject"]) for finding in document["findings"]] == [("unserved-queue", "mail")]


def test_status_check_exits_with_1_while_there_are_findings(shop: Any) -> None:
    dispatch_overdue(shop, "mail")

    late = shop.invoke("status", "--check")
    shop.invoke("clear", "mail", "--force")
    healthy = shop.invoke("status", "--check")

    assert (late.exit_code, healthy.exit_code) == (1, 0)


def test_status_watch_refreshes_until_interrupted(shop: Any) -> None:
    with shop.running("status", "--watch") as process:
        view = [process.stdout.readline() for _ in range(4)]
        shop.dispatch(shop.module.Note("x"))
        again = [process.stdout.readline() for _ in range(4)]
        process.send_signal(signal.SIGINT)
        _, output = process.communicate(timeout=20)

    assert [line.split()[:2] for line in (view[2], again[2])] == [["default", "0"], ["default", "1"]]
    assert (process.returncode, output) == (0, "")


def test_status_watch_shows_the_last_view_and_its_age_during_an_outage(shop: Any) -> None:
    url = required_redis()
    with own_prefix(url) as prefix, proxy_to(urlsplit(url).port or 6379) as proxy:
        shop.config.update(JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"url": proxy.url, "prefix": prefix}})
        shop.dispatch(shop.module.Note("x"))
        with shop.running("status", "--watch") as process:
            first = next(line for line in process.stdout if line.startswith("default"))
            proxy.freeze()
            age = next(line for line in process.stdout if line.endswith(" ago:\n"))
            last = next(line for line in process.stdout if line.startswith("default"))
            proxy.thaw()
            process.send_signal(signal.SIGINT)
            _, output = process.communicate(timeout=20)

    assert re.fullmatch(r"\d s ago:\n", age)
    assert first.split()[:2] == last.split()[:2] == ["default", "1"]
    assert output.startswith("Error: The connection to Redis was lost")


def test_status_watch_rejects_the_json_and_check_options(shop: Any) -> None:
    assert shop.invoke("status", "--watch", "--json").exit_code == 2
    assert shop.invoke("status", "--watch", "--check").exit_code == 2


def test_workers_are_listed_with_their_jobs_until_they_exit(shop: Any) -> None:
    shop.config["JOBS_VERSION"] = "4f2c1e"
    job_id = shop.dispatch(shop.module.Sleep(60))
    with shop.running("work", "--name", "w1", "--grace", "0") as process:
        wait_until(lambda: running(shop) == [job_id], what="the report of the running job", within=60)
        output, (supervisor,) = shop.invoke("workers").stdout, shop.json("workers")["supervisors"]
        process.terminate()
        process.communicate(timeout=30)

    assert f"shop.sleep {job_id} for " in " ".join(output.split())
    assert "w1 (pid " in output
    assert (supervisor["pid"], supervisor["queues"], supervisor["version"]) == (process.pid, ["default"], "4f2c1e")
    assert shop.invoke("workers").stdout == "No workers.\n"


@pytest.mark.release
def test_worker_records_its_code_version(shop: Any) -> None:
    def versions() -> list[str]:
        with shop.driver() as driver:
            return [deploy.version for deploy in read_deploys(driver)]

    shop.config["JOBS_VERSION"] = "4f2c1e"
    with shop.running("work") as process:
        wait_until(versions, what="the note of the version", within=60)
        process.terminate()
        process.communicate(timeout=30)

    assert versions() == ["4f2c1e"]


def running(shop: Any) -> list[str]:
    supervisors = shop.json("workers")["supervisors"]
    return [job["id"] for supervisor in supervisors for worker in supervisor["workers"] for job in worker["jobs"]]


def test_status_reports_a_host_that_stopped_sending_heartbeats(shop: Any) -> None:
    with shop.running("work") as process:
        wait_until(lambda: shop.json("workers")["supervisors"], what="the report of the supervisor", within=60)
        process.kill()
    with closing(sqlite3.connect(shop.folder / "shop.sqlite")) as connection, connection:
        connection.execute("UPDATE flask_jobs_notes SET at = at - 60")

    (finding,) = shop.json("status")["findings"]

    assert finding["kind"] == "silent-host"
    assert f"supervisor {process.pid} sent its last heartbeat 6" in finding["problem"]
