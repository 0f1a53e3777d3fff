"""Workers share no connections with each other or the supervisor, even if the app factory opens some."""

from __future__ import annotations

from pathlib import Path

from tests.support.databases import POSTGRESQL, own_database, required_server
from tests.support.faults.hard_jobs import Compare
from tests.support.faults.workers import Site
from tests.support.processes import wait_until
from tests.support.servers import own_prefix, required_redis


def test_each_worker_process_has_its_own_connections(site: Site, tmp_path: Path) -> None:
    name = f"flask_jobs_test_{tmp_path.parent.name.replace('-', '_')}_children"
    redis = required_redis()
    with own_database(required_server(POSTGRESQL), name) as url, own_prefix(redis) as prefix:
        site.config["SQLALCHEMY_DATABASE_URI"] = url.render_as_string(hide_password=False)
        site.config["FAULTS_PREFIX"] = f"{{{prefix}:}}"
        worker = site.supervise("--processes", "3", FAULTS_TOUCH=redis)
        wait_until(lambda: worker.log.count("worker started") == 3, within=80)

        site.dispatch(*(Compare(number) for number in range(200)))
        wait_until(lambda: site.sizes() == (0, 0, 0, 0))

        ended = site.ledger("end")
        backends, clients = ({(line["pid"], line[what]) for line in ended} for what in ("backend", "client"))
        assert len(ended) == len(site.ledger("begin")) == 200
        assert [line for line in ended if line["answers"] != [line["number"], line["number"]]] == []
        for pairs in (backends, clients):
            assert len({pid for pid, _ in pairs}) == 3
            assert len({connection for _, connection in pairs}) == len(pairs)
        assert worker.lines("WARNING") == worker.lines("ERROR") == []
        site.close()
