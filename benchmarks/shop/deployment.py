"""Deploys the shop with one library on one store: empty databases, a web process and a worker."""

from __future__ import annotations

import fcntl
import select
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ..contenders import EVERYWHERE, OURS, ROOT, Contender, SideError, reason
from ..stores import STORES, Store
from ..workers import Workers
from ..workloads import staged

NO_QUEUE = "no queue"
THREADED = "… `--threads 8`"
TIMEOUT = 60.0

LIBRARIES = (
    Contender(NO_QUEUE, "bare", EVERYWHERE),
    Contender(OURS, "flask_jobs", EVERYWHERE),
    Contender(THREADED, "flask_jobs", frozenset({"Redis", "PostgreSQL"}), option="--threads 8"),
    Contender("Huey", "huey", EVERYWHERE - {"MariaDB"}),
    Contender("Dramatiq", "dramatiq", frozenset({"Redis"})),
    Contender("Celery", "celery", frozenset({"Redis"})),
    Contender("RQ", "rq", frozenset({"Redis"})),
    Contender("PgQueuer", "pgqueuer", frozenset({"PostgreSQL"})),
    Contender("Procrastinate", "procrastinate", frozenset({"PostgreSQL"})),
)

# The arguments after `python -m`. For the other libraries, the `with_*` module starts the worker itself.
_WORKERS = {
    "flask_jobs": "flask --app {} jobs work",
    "huey": "huey.bin.huey_consumer {}.queue --quiet",
    "dramatiq": "dramatiq {} --processes 1",
    "celery": "celery --app {}.queue worker --concurrency 1 --loglevel WARNING --without-mingle",
    "procrastinate": "procrastinate --log-level warning --app {}.queue worker",
}


class Shop:
    """A running web process. `worker` is a context manager that runs one worker process."""

    def __init__(self, library: Contender, environment: Mapping[str, str]) -> None:
        self._folder = Path(environment["BENCH_FOLDER"])
        self._log = self._folder / "producer.log"
        arguments = _WORKERS.get(library.peer, "{}").format(f"benchmarks.shop.with_{library.peer}").split()
        self.worker = Workers([library.python, "-m", *arguments, *library.option.split()], environment)
        with self._log.open("w") as log:
            self._producer = subprocess.Popen(
                [library.python, "-m", "benchmarks.shop.producer", library.peer],
                env=environment,
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                bufsize=0,
            )

    def request(self, amount: int, variant: str = "plain") -> float:
        """Serve `amount` requests, and return the seconds that they took."""
        commands, replies = self._producer.stdin, self._producer.stdout
        assert commands
        assert replies
        if self._producer.poll() is None:
            commands.write(f"{amount} {variant}\n".encode())
            if select.select([replies], [], [], TIMEOUT)[0] and (reply := replies.readline()):
                return float(reply)
        raise SideError(f"The web process did not reply: {reason(self._log.read_text())}")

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
    """Return the store for the app's tables: PostgreSQL if the jobs are in Redis, otherwise the jobs' store."""
    return next(each for each in STORES if each.name == "PostgreSQL") if store.name == "Redis" else store


@contextmanager
def deploy(library: Contender, store: Store, *, hang: float = 0) -> Iterator[Shop]:
    """Run the shop in empty databases. Each job blocks for `hang` seconds."""
    with staged(library, store) as stage, ExitStack() as stack:
        place, database = stage.place, database_for(store)
        if database is not store:
            place = stack.enter_context(database.opened(Path(stage.environment["BENCH_FOLDER"])))
        url = place.environment["FLASK_JOBS_CONNECTIONS__database__url"]
        shop = Shop(library, {**stage.environment, "BENCH_DATABASE": url, "BENCH_HANG": str(hang)})
        stack.callback(shop.stop_producer)
        yield shop
