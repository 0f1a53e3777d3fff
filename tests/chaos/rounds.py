"""Stops commands at random times, and checks that each exits with 0 and leaves no job reserved."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import psutil
from flask import Flask

from tests.chaos.app import Plain, create_app, jobs
from tests.chaos.command import Command
from tests.chaos.ledger import Reader
from tests.chaos.stores import Connection, open_store
from tests.chaos.timeline import Timeline
from tests.support.processes import wait_until

# Maximum delay, in seconds, between the start of a command's first worker and SIGTERM.
_MAX_STOP_DELAY = 1.0

# More jobs than a command can process in one round.
_BACKLOG = 60

_LONGEST = 0.03


@dataclass
class Rounds:
    """Start-and-stop rounds on one store, run concurrently on `queues` queues."""

    store: str
    seed: int
    rounds: int
    queues: int = 2
    processes: int = 2
    limit: float = float("inf")
    done: int = 0
    jobs: int = 0
    violations: list[str] = field(default_factory=list)

    def run(self, folder: Path) -> None:
        """Run the rounds, writing the ledger and logs to `folder`."""
        with ExitStack() as stack:
            connection, _ = stack.enter_context(open_store(self.store, folder))
            app = create_app(str(folder), connection)
            stack.callback(app.extensions["flask_jobs"].connections.close)
            with app.app_context():
                jobs.driver().prepare()
            began = time.monotonic()
            with ThreadPoolExecutor(self.queues) as pool:
                running = [
                    pool.submit(self._run_in_queue, index, began + self.limit, app, folder, connection)
                    for index in range(self.queues)
                ]
            for each in running:
                each.result()
            self._check(folder)

    def lines(self) -> Iterator[str]:
        """Yield the lines of the report."""
        yield f"{self.store}, seed {self.seed}: {self.done} commands stopped by SIGTERM, {self.jobs} jobs"
        yield f"  {len(self.violations):6} WRONG"
        yield from (f"    {violation}" for violation in self.violations[:40])

    def _run_in_queue(self, index: int, deadline: float, app: Flask, folder: Path, connection: Connection) -> None:
        rng, queue = random.Random(self.seed + index), f"queue-{index}"
        with app.app_context():
            for number in range(index, self.rounds, self.queues):
                if time.monotonic() >= deadline:
                    break
                self._fill(rng, app, queue)
                self._round(rng, Command(folder, connection, number, *self._options(queue)), queue)
            self._drain(Command(folder, connection, self.rounds + index, *self._options(queue)), queue)

    def _options(self, queue: str) -> list[str]:
        return ["--queue", queue, "--processes", str(self.processes)]

    def _fill(self, rng: random.Random, app: Flask, queue: str) -> None:
        """Top up the queue with uniquely labelled jobs."""
        while (size := jobs.driver().size(queue).ready) < _BACKLOG:
            labels = [f"{queue}-{rng.getrandbits(64):x}" for _ in range(_BACKLOG - size)]
            for label in labels:
                app.extensions["chaos"].record_event("made", label=label, kind="plain")
            jobs.dispatch_many([Plain(label, rng.uniform(0, _LONGEST)) for label in labels], queue=queue)

    def _round(self, rng: random.Random, command: Command, queue: str) -> None:
        try:
            # Until it has workers, the command still has Python's default signal handlers.
            wait_until(lambda: not command.is_alive or command.process.children(), within=60)
            if rng.random() < 0.75:
                wait_until(lambda: not command.is_alive or "worker started" in command.log, within=60)
            time.sleep(rng.uniform(0, _MAX_STOP_DELAY))
            self._stop(command, queue)
        finally:
            command.end()
        self.done += 1

    def _drain(self, command: Command, queue: str) -> None:
        try:
            wait_until(lambda: not any(self._queue_sizes(queue)), within=120)
            self._stop(command, queue)
        finally:
            command.end()

    def _stop(self, command: Command, queue: str) -> None:
        workers = command.process.children()
        command.process.terminate()
        _, alive = psutil.wait_procs(workers, timeout=60)
        exit_error = command.exit_error(may_be_disconnected=False)
        self.violations += [exit_error] if exit_error is not None else []
        self.violations += [f"{len(alive)} of {len(workers)} workers did not end"] if alive else []
        reserved = self._queue_sizes(queue)[1]
        self.violations += [f"{reserved} jobs are reserved after an exit"] if reserved else []

    @staticmethod
    def _queue_sizes(queue: str) -> tuple[int, int]:
        size = jobs.driver().size(queue)
        return size.ready + size.delayed, size.reserved

    def _check(self, folder: Path) -> None:
        reader = Reader(folder / "ledger")
        timeline = Timeline(reader.new())
        reader.close()
        self.jobs = len(timeline.jobs)
        for trace in timeline.jobs.values():
            attempts = [begin["attempt"] for begin in trace.begins]
            if len(trace.ends) != 1 or attempts != [1]:
                self.violations.append(f"{trace.label}: ended {len(trace.ends)} times, begun in attempts {attempts}")
