"""Deploys the shop with one library on one store: empty databases, a web process and a worker."""

from __future__ import annotations

import fcntl
import os
import select
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from ..contenders import ROOT, Contender, SideError, reason
from ..stores import STORES, Place, Store
from ..workers import Workers
from .network import Network

TIMEOUT = 60.0

# The arguments after `python -m`. For the other libraries, the `with_*` module starts the worker itself.
_WORKERS = {
    "flask_jobs": "flask --app {module} jobs work --threads {threads}",
    "huey": "huey.bin.huey_consumer {module}.queue --quiet --workers {threads}",
    "dramatiq": "dramatiq {module} --processes 1 --threads {threads}",
    "celery": "celery --app {module}.queue worker --concurrency {threads} --loglevel WARNING --without-mingle",
    "procrastinate": "procrastinate --log-level warning --app {module}.queue worker --concurrency {threads}",
}


class Shop:
    """A running web process. `worker` is a context manager that runs one worker process."""

    def __init__(
        self, library: Contender, database: Place, *, store_url: str, web: Mapping[str, str], worker: Mapping[str, str]
    ) -> None:
        self.database = database
        self.store_url = store_url
        self._folder = Path(web["BENCH_FOLDER"])
        self._log = self._folder / "producer.log"
        module = f"benchmarks.shop.with_{library.peer}"
        arguments = _WORKERS.get(library.peer, "{module}").format(module=module, threads=library.threads)
        self._worker_command = [library.python, "-m", *arguments.split(), *library.arguments.split()]
        self._worker_environment = worker
        self.worker = self.create_worker()
        with self._log.open("w") as log:
            self._producer = subprocess.Popen(
                [library.python, "-m", "benchmarks.shop.producer", library.peer],
                env=web,
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
            )

    def create_worker(self) -> Workers:
        """Return another worker like `worker`. They share their records, which each one clears when it starts."""
        return Workers(self._worker_command, self._worker_environment)

    def request(self, amount: int, variant: str = "plain", *, timeout: float = TIMEOUT) -> float:
        """Serve `amount` requests, and return the seconds that they took."""
        commands, replies = self._producer.stdin, self._producer.stdout
        assert commands
        assert replies
        if self._producer.poll() is None:
            commands.write(f"{amount} {variant}\n".encode())
            if not select.select([replies], [], [], timeout)[0]:
                raise SideError(f"The web process did not reply within {timeout:.0f} s.")
            if reply := replies.readline():
                return float(reply)
        raise SideError(f"The web process has exited: {reason(self._log.read_text())}")

    @contextmanager
    def blocking_worker(self) -> Iterator[None]:
        """Keep a flask_jobs worker inside a job. Unlike SIGSTOP, this cannot suspend it while it holds a row lock."""
        path, deadline = self._folder / "gate", time.monotonic() + TIMEOUT
        with path.open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            self.request(1, "gate")
            while not path.stat().st_size:
                if time.monotonic() > deadline:
                    raise SideError(f"The worker did not start a job within {TIMEOUT:.0f} s.")
                time.sleep(0.005)
            yield

    def stop_producer(self) -> None:
        """Kill the web process. Idempotent."""
        with self._producer:
            self._producer.kill()


def database_for(store: Store) -> Store:
    """Return the store for the app's tables: the jobs' store if it is an SQL database, otherwise PostgreSQL."""
    is_sql = store.name not in ("Redis", "RabbitMQ")
    return store if is_sql else next(each for each in STORES if each.name == "PostgreSQL")


@contextmanager
def deploy(
    library: Contender,
    store: Store,
    *,
    hang: float = 0,
    web: Network | None = None,
    worker: Network | None = None,
    environment: Mapping[str, str] | None = None,
) -> Iterator[Shop]:
    """Run the shop in empty databases. Each job blocks for `hang` seconds.

    The web process and the worker connect through the given networks, or else directly. Both get the
    additional variables in `environment`.
    """
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FLASK_", "PYTHON"))}
    inherited.update(environment or {})
    with open_databases(library, store, hang=hang) as (database, settings):
        shop = Shop(
            library,
            database,
            store_url=settings["BENCH_URL"],
            web=inherited | (web.reroute(settings) if web else settings),
            worker=inherited | (worker.reroute(settings) if worker else settings),
        )
        try:
            yield shop
        finally:
            shop.stop_producer()


@contextmanager
def open_databases(library: Contender, store: Store, *, hang: float = 0) -> Iterator[tuple[Place, dict[str, str]]]:
    """Create empty databases, and provide the app's database and the environment variables of the shop."""
    memory = Path("/dev/shm")  # records in memory need no disk access
    with ExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory(prefix="bench-"))
        records = stack.enter_context(TemporaryDirectory(prefix="bench-", dir=memory if memory.is_dir() else None))
        place = database = stack.enter_context(store.opened(Path(folder)))
        if database_for(store) is not store:
            database = stack.enter_context(database_for(store).opened(Path(folder)))
        settings = {
            "PYTHONPATH": str(ROOT),
            "BENCH_STORE": store.name,
            "BENCH_URL": place.url,
            "BENCH_DATABASE": database.environment["FLASK_JOBS_CONNECTIONS__database__url"],
            "BENCH_THREADS": str(library.threads),
            "BENCH_VARIANT": library.variant,
            "BENCH_HANG": str(hang),
            "BENCH_FOLDER": folder,
            "BENCH_RECORD": f"{records}/record",
            **place.environment,
        }
        yield database, settings
