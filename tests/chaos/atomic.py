"""`python -m tests.chaos.atomic`: kills workers during atomic jobs, then counts their rows and follow-up jobs."""

from __future__ import annotations

import argparse
import random
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import psutil
import sqlalchemy as sa

from tests.chaos.atomic_app import Entry, create_app, db, jobs, write_and_commit, write_atomically
from tests.chaos.command import Command
from tests.chaos.ledger import Reader
from tests.chaos.stores import Connection, open_store
from tests.support.processes import running_tests

_LEASE = 3

# Every twentieth kill hits the supervisor, the fork server and all workers.
_TREE_EVERY = 20

_TIMEOUT = 180


class Workers:
    """One `flask jobs work`, restarted after each kill of its process tree. `runs` counts the starts of each job."""

    def __init__(self, folder: Path, connection: Connection, ledger: Reader) -> None:
        self._folder = folder
        self._connection = connection
        self._ledger = ledger
        self._active: set[int] = set()
        self.runs: Counter[int] = Counter()
        self.kills: Counter[str] = Counter()
        self._command = self._start()

    def wait_until(self, condition: Callable[[], object], *, interval: float = 0.02) -> None:
        deadline = time.monotonic() + _TIMEOUT
        while True:
            lines = self._ledger.new()
            self.runs.update(line["number"] for line in lines)
            self._active = {line["pid"] for line in lines} or self._active
            if condition():
                return
            assert self._command.is_alive, self._command.log[-3_000:]
            assert time.monotonic() < deadline, self._command.log[-3_000:]
            time.sleep(interval)

    def kill(self, rng: random.Random, *, after: int) -> None:
        """Once `after` jobs have started, kill a worker that has just started one, or its whole process tree."""
        self.wait_until(lambda: len(self.runs) >= after and self._try_kill(rng))

    def close(self) -> None:
        processes = [self._command.process]
        with suppress(psutil.NoSuchProcess):
            processes += self._command.process.children(recursive=True)
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        self._command.end()

    def _try_kill(self, rng: random.Random) -> bool:
        if not self._active or not (workers := self._command.workers(self._active)):
            return False
        time.sleep(rng.uniform(0, 0.01))
        if self.kills.total() % _TREE_EVERY == 1:
            self.close()
            self.kills["process trees killed"] += 1
            self._command = self._start()
        else:
            worker = rng.choice(workers)
            worker.kill()
            worker.wait(_TIMEOUT)
            self.kills["workers killed"] += 1
        return True

    def _start(self) -> Command:
        options = ["--processes", "3", "--preload"]
        return Command(self._folder, self._connection, self.kills.total(), *options, app="tests.chaos.atomic_app")


def run(store: str, folder: Path, *, total: int, kills: int, seed: int, atomic: bool = True) -> dict[str, int]:
    """Run the jobs and return the counts."""
    rng, task = random.Random(seed), write_atomically if atomic else write_and_commit
    with ExitStack() as stack:
        connection = {**stack.enter_context(open_store(store, folder))[0], "retry_after": _LEASE}
        app = create_app(str(folder), connection)
        stack.callback(app.extensions["chaos"].close)
        with app.app_context():
            stack.callback(db.engine.dispose)
        stack.callback(app.extensions["flask_jobs"].connections.close)
        stack.enter_context(app.app_context())
        db.create_all()
        jobs.driver().prepare()
        ledger = stack.enter_context(closing(Reader(folder / "ledger")))
        workers = stack.enter_context(closing(Workers(folder, connection, ledger)))
        # One chunk per kill, so that the workers cannot finish before the last kill.
        for kill in range(kills):
            numbers = range(total * kill // kills, total * (kill + 1) // kills)
            jobs.dispatch_many(map(task, numbers))
            workers.kill(rng, after=max(1, rng.choice(numbers) - 2 * len(numbers)))
        workers.wait_until(_is_queue_empty, interval=0.5)
        return {"jobs": total, **workers.kills, "runs": workers.runs.total(), **_count(total)}


def _is_queue_empty() -> bool:
    size = jobs.driver().size("default")
    return not size.ready + size.delayed + size.reserved


def _count(total: int) -> dict[str, int]:
    rows, follow_ups = Counter(db.session.scalars(sa.select(Entry.number))), Counter(_follow_ups())
    expected = Counter(range(total))
    return {
        "rows": rows.total(),
        "follow-up jobs": follow_ups.total(),
        "missing": (expected - rows).total() + (expected - follow_ups).total(),
        "duplicated": (rows - expected).total() + (follow_ups - expected).total(),
        "failed": jobs.driver().count_failed(),
    }


def _follow_ups() -> Iterator[int]:
    for body in db.session.scalars(sa.text("SELECT body FROM flask_jobs WHERE queue = 'follow-ups'")):
        (number,) = re.findall(r'"number":(\d+)', body)
        yield int(number)


def main() -> int:
    """Exit with 1 if a row or job is missing or duplicated, or a job has failed."""
    parser = argparse.ArgumentParser("tests.chaos.atomic", description=__doc__)
    parser.add_argument("store", choices=["sqlite", "postgresql", "mariadb"])
    parser.add_argument("--jobs", type=int, default=20_000)
    parser.add_argument("--kills", type=int, default=500)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--no-atomic", action="store_true", help="For comparison: the jobs commit by themselves.")
    parser.add_argument("--keep", type=Path, help="A new folder in which to keep the logs.")
    args = parser.parse_args()
    with running_tests(), tempfile.TemporaryDirectory(prefix="flask_jobs-") as temporary:
        folder = (args.keep or Path(temporary, "run")).resolve()
        folder.mkdir(parents=True)
        atomic = not args.no_atomic
        counts = run(args.store, folder, total=args.jobs, kills=args.kills, seed=args.seed, atomic=atomic)
    for name, count in counts.items():
        print(f"{count:7} {name}")
    return int(any(counts[name] for name in ("missing", "duplicated", "failed")))


if __name__ == "__main__":
    sys.exit(main())
