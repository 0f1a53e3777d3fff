"""A deployment with a restricted user and no system time zones: migrations, new workers, and a database's bad day."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
import sqlalchemy as sa

from flask_jobs import middleware
from tests.support.database_users import restricted_database
from tests.support.databases import MARIADB, POSTGRESQL, run_statements
from tests.support.faults.stores import own_server
from tests.support.processes import free_port, wait_until
from tests.support.servers import own_prefix, required_redis
from tests.support.tiers import first_then

ROOT = Path(__file__).parents[3]

MIGRATIONS = {
    POSTGRESQL: [
        'ALTER TABLE "order" ADD COLUMN note text',
        'ALTER TABLE "order" ALTER COLUMN customer TYPE varchar(200)',
        'ALTER TABLE "order" ALTER COLUMN customer TYPE text',
        'VACUUM FULL "order"',
    ],
    MARIADB: [
        "ALTER TABLE `order` ADD COLUMN note text",
        "ALTER TABLE `order` MODIFY customer varchar(200)",
        "ALTER TABLE `order` MODIFY customer text",
        "ALTER TABLE `order` FORCE, ALGORITHM = COPY",
    ],
}

REBUILD_JOBS_TABLE = {POSTGRESQL: "VACUUM FULL flask_jobs", MARIADB: "ALTER TABLE flask_jobs FORCE"}

NO_CONNECTIONS = {"postgresql": 0, "mariadb": -1}

# Enough for each connection to prepare its statements, which psycopg does after five executions.
JOBS_PER_STEP = 42


class Deployment:
    """The app's processes, and a client that remembers which jobs its requests have dispatched."""

    def __init__(self, folder, users, settings, stack):
        self.users = users
        self.dispatched = []
        self._folder, self._settings, self._stack = folder, settings, stack
        self._port = free_port()
        self._client = None
        readme = re.search(r"<!-- file: app.py -->\n```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
        (folder / "readme_app.py").write_text(readme[1])
        shutil.copy(Path(__file__).with_name("rehearsal_app.py"), folder / "app.py")

    def start(self, name, command, *, user=None):
        url = user or self.users.app
        environment = {
            **os.environ,
            "DATABASE": json.dumps({**url._asdict(), "query": dict(url.query)}),
            "SETTINGS": json.dumps(self._settings),
            "PYTHONTZPATH": "",
            "PYTHONUNBUFFERED": "1",
        }
        arguments = [sys.executable, "-m", "flask", *command.split()]
        with (self._folder / f"{name}.log").open("a") as log:
            process = subprocess.Popen(arguments, cwd=self._folder, env=environment, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        return process

    def serve(self):
        self.start("web", f"run --port {self._port}")
        self.wait_for(self._is_listening)

    def request(self, method, path):
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=60)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            assert response.status < 300, self.log("web")
            return json.load(response)

    @contextmanager
    def traffic(self):
        stopping = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            self._client = pool.submit(self._place_orders, stopping)
            try:
                yield
            finally:
                stopping.set()
        self._client.result()

    def log(self, name="*"):
        return "".join(path.read_text() for path in self._folder.glob(f"{name}.log"))

    def runs(self, name="*"):
        return re.findall(r"([A-Z][A-Za-z]+) (\d+) sent to Ada", self.log(name))

    def flask(self, command):
        assert self.start("commands", command, user=self.users.owner).wait(60) == 0, self.log("commands")

    @contextmanager
    def backlog(self):
        """Dispatch jobs that have one attempt each, and wait after the block until all of them have run."""
        self.flask("backlog")
        orders = re.findall(r"dispatched (\d+)", self.log("commands"))
        self.dispatched = [(name, order) for order in orders for name in middleware.__all__]
        yield
        wait_until(lambda: len(self.runs()) >= len(self.dispatched) or "failed permanently" in self.log(), within=120)

    def wait_for_more_jobs(self):
        target = len(self.runs()) + JOBS_PER_STEP
        self.wait_for(lambda: len(self.runs()) >= target)

    def wait_for(self, condition):
        """Wait for the condition, but fail as soon as a request fails or a process logs an error."""

        def check():
            if self._client is not None and self._client.done():
                self._client.result()
            self.assert_no_errors()
            return condition()

        wait_until(check, interval=0.03)

    def assert_no_errors(self):
        if error := re.search(r"(?m)^.*(Traceback|Error|ERROR|Could not)(?s:.{0,8000})", self.log()):
            pytest.fail(error[0])

    def _place_orders(self, stopping):
        while not stopping.wait(0.01):
            if len(self.dispatched) - len(self.runs()) < JOBS_PER_STEP:
                invoice, export = (self.request("POST", path)["id"] for path in ("/orders/Ada", "/exports/Ada"))
                self.dispatched += [("Invoice", str(invoice)), *((name, str(export)) for name in middleware.__all__)]

    def _is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0


def deploy(folder, users, store, stack):
    settings = {"JOBS_DEFAULT": store}
    if store == "redis":
        url = required_redis()
        settings["JOBS_CONNECTIONS"] = {"redis": {"url": url, "prefix": stack.enter_context(own_prefix(url))}}
    deployment = Deployment(folder, users, settings, stack)
    assert deployment.start("init", "jobs init-db", user=users.owner).wait(60) == 0, deployment.log()
    return deployment


@pytest.fixture
def deployment(tmp_path, server, store):
    with ExitStack() as stack:
        yield deploy(tmp_path, stack.enter_context(restricted_database(server)), store, stack)


@pytest.mark.timeout(300)  # five apps start, which is slow on a busy machine
@pytest.mark.parametrize("store", ["database", "redis"])
@pytest.mark.parametrize(
    "server", first_then(pytest.mark.release, [POSTGRESQL, MARIADB]), ids=["postgresql", "mariadb"]
)
def test_every_job_succeeds_once_during_a_deployment(deployment, server, store):
    migrations = MIGRATIONS[server] + ([REBUILD_JOBS_TABLE[server]] if store == "database" else [])
    # A worker with threads also prefetches rows.
    old_workers = [deployment.start("plain", "jobs work"), deployment.start("threads", "jobs work --threads 3")]
    deployment.serve()

    with deployment.traffic():
        deployment.wait_for(lambda: deployment.runs("plain") and deployment.runs("threads"))
        for migration in migrations:
            run_statements(deployment.users.owner, migration)
            deployment.wait_for_more_jobs()
        new_worker = deployment.start("new", "jobs work --threads 3")
        for worker in old_workers:
            worker.terminate()
        deployment.wait_for(lambda: len(deployment.runs("new")) >= JOBS_PER_STEP)
    deployment.wait_for(lambda: deployment.request("GET", "/unfinished")["queued"] == 0)
    new_worker.terminate()

    assert [worker.wait(60) for worker in (*old_workers, new_worker)] == [0, 0, 0]
    assert sorted(deployment.runs()) == sorted(deployment.dispatched)
    assert deployment.request("GET", "/unfinished") == {"queued": 0, "failed": 0}
    deployment.assert_no_errors()


def close_connections(admin, user):
    if admin.get_backend_name() == "postgresql":
        run_statements(admin, f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'")
    else:
        run_statements(admin, f"KILL USER {user}")


def cap_connections(admin, user, limit):
    if admin.get_backend_name() == "postgresql":
        run_statements(admin, f"ALTER ROLE {user} CONNECTION LIMIT {limit}")
    else:
        run_statements(admin, f"ALTER USER {user}@localhost, {user}@'%' WITH MAX_USER_CONNECTIONS {limit}")
    close_connections(admin, user)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("store", ["database", "redis"])
@pytest.mark.parametrize("kind", first_then(pytest.mark.release, ["postgresql", "mariadb"]))
def test_no_job_loses_its_only_attempt_to_a_restart_closed_connections_or_a_connection_cap(tmp_path, kind, store):
    gate = tmp_path / "gate"
    with ExitStack() as stack:
        server = stack.enter_context(own_server(kind))
        admin = sa.make_url(server.url)
        users = stack.enter_context(restricted_database(admin))
        deployment = deploy(tmp_path, users, store, stack)
        worker = deployment.start("worker", "jobs work --threads 4")

        def count_outages():
            return len(re.findall("is (unreachable|unavailable|out of connections)", deployment.log("worker")))

        def suffer(begin, end):
            """Cause an outage while a job is between its fetch and the loading of its row."""
            gate.write_text("")
            with deployment.backlog():
                wait_until(gate.read_text, what="a job at the gate")
                begin()
                before = count_outages()
                gate.unlink()
                wait_until(lambda: count_outages() > before, what="a job that meets the outage")
                end()

        suffer(server.stop, server.start)
        close_connections(admin, users.app.username)
        with deployment.backlog():
            pass
        cap = partial(cap_connections, admin, users.app.username)
        suffer(partial(cap, NO_CONNECTIONS[kind]), partial(cap, 100))
        worker.terminate()

        assert worker.wait(60) == 0
        assert sorted(deployment.runs()) == sorted(deployment.dispatched)
