"""One chaos run: inject faults under load, let the remaining jobs finish, then run the checks."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from flask_jobs.driver import KeepsLocks
from tests.chaos.app import WAITS_QUEUE, create_app, db, jobs, waiting_name, written_pages
from tests.chaos.check import Check, Findings
from tests.chaos.command import Command
from tests.chaos.faults import ALL, Faults
from tests.chaos.ledger import Ledger, Line, Reader
from tests.chaos.load import Load
from tests.chaos.operator import Operator
from tests.chaos.outcomes import check_outcomes
from tests.chaos.stores import Connection, has_heads, held_locks, left_behind, open_store, proxied
from tests.chaos.timeline import Timeline
from tests.support.processes import ServerProcess
from tests.support.proxy import Proxy

# More jobs are pushed whenever fewer than this many are unfinished.
_BACKLOG = 150

# The poll interval and the maximum extra delay of a fault, in seconds.
_POLL_INTERVAL, _JITTER = 0.01, 0.03

# The prefix of the lock key for each kind of job that takes a lock.
_LOCKS = {"exclusive": "overlap", "serial": "overlap", "capped": "concurrency"}


@dataclass(frozen=True)
class Plan:
    """The parameters of a run.

    The run ends once `seconds` have passed, `jobs` jobs have been created and `strikes` faults injected, or after
    `limit` seconds at the latest. `every` is the mean interval between faults in seconds; if both `jobs` and `strikes`
    are set, the faults are spread over the jobs instead. `drain_timeout` limits the wait for the remaining jobs.

    With `operator`, commands run throughout, and SECRET_KEY is rotated after a third of `seconds`. With `atomic`, a SQL
    store uses the app's engine and also runs atomic jobs. With `old_release`, one more command runs a worker of the
    release in that folder, and the run continues until that worker has finished a job from a line.
    """

    store: str
    seed: int
    seconds: float = 0.0
    limit: float = float("inf")
    jobs: int = 0
    strikes: int = 0
    every: float = 0.5
    commands: int = 1
    processes: int = 3
    threads: int = 1
    lease: float = 90.0
    preload: bool = False
    operator: bool = False
    atomic: bool = False
    old_release: Path | None = None
    drain_timeout: float = 60.0
    faults: Mapping[str, int] = field(default_factory=lambda: ALL)


@dataclass
class Report:
    """The result of a run."""

    plan: Plan
    seconds: float
    faults: Mapping[str, int]
    findings: Findings

    def lines(self) -> Iterator[str]:
        """Yield the lines of the report."""
        plan = self.plan
        yield (
            f"{plan.store}, seed {plan.seed}: {self.seconds:.0f} s, {plan.commands} x {plan.processes} processes "
            f"x {plan.threads} threads, a lease of {plan.lease:g} s"
        )
        for kind, times in sorted(self.faults.items()):
            yield f"  {times:6} x {kind}"
        for what, times in self.findings.counts.items():
            yield f"  {times:6} {what}"
        yield f"  {len(self.findings.violations):6} WRONG"
        yield from (f"    {what}" for what in self.findings.violations[:40])


def run(plan: Plan, folder: Path) -> Report:
    """Run the plan, writing the ledger and logs to `folder`."""
    with ExitStack() as stack:
        connection, server = stack.enter_context(open_store(plan.store, folder, own="restart server" in plan.faults))
        worker_connection, proxy = connection, None
        if plan.store != "sqlite" and {"cut", "hang"} & plan.faults.keys():
            worker_connection, proxy = stack.enter_context(proxied(connection))
        return Run(plan, folder, connection, worker_connection, stack).report(proxy, server)


class Run:
    """The state of a run. Only workers use the proxy; the producer and the final checks connect directly."""

    def __init__(
        self, plan: Plan, folder: Path, connection: Connection, worker_connection: Connection, stack: ExitStack
    ) -> None:
        self._is_atomic = plan.atomic and plan.store != "redis"
        settings = {"retry_after": plan.lease, "uses_app_engine": self._is_atomic}
        self._plan = plan
        self._folder = folder
        self._connection = {**connection, **settings}
        self._worker_connection = {**worker_connection, **settings}
        self._rng = random.Random(plan.seed)
        self._commands: list[Command] = []
        self._started = 0
        self._lines: list[Line] = []
        self._known: set[int] = set()
        self._busy: set[int] = set()
        self._ended: set[str] = set()
        self._violations: list[str] = []
        self._app = create_app(str(folder), self._connection)
        self._ledger: Ledger = self._app.extensions["chaos"]
        self._reader = Reader(folder / "ledger")
        self._operator = Operator(self._ledger, random.Random(plan.seed + 2))
        self._has_rotated = False
        self._awaits_old_worker = plan.old_release is not None
        self._stack = stack
        stack.callback(self._close)
        stack.enter_context(self._app.app_context())
        if self._is_atomic:
            stack.callback(db.engine.dispose)
            db.create_all()

    def report(self, proxy: Proxy | None, server: ServerProcess | None) -> Report:
        """Inject the faults, drain the queue and run the checks."""
        began, driver = time.monotonic(), jobs.driver()
        driver.prepare()
        assert isinstance(driver, KeepsLocks)
        faults = Faults(random.Random(self._plan.seed + 1), self._ledger, driver.store, proxy, server, self._plan.lease)
        self._inject_faults(faults)
        if proxy is not None:
            proxy.heal()
        self._drain()
        findings = self._check()
        findings.violations[:0] = self._violations + self._operator.violations
        return Report(self._plan, time.monotonic() - began, self._timeline.faults, findings)

    def _inject_faults(self, faults: Faults) -> None:
        plan = self._plan
        load = Load(
            self._ledger, self._rng, with_rejected=plan.operator, resumable=True, atomic=self._is_atomic, waiting=True
        )
        kinds, weights = list(plan.faults), list(plan.faults.values())
        began, strikes, pace = time.monotonic(), 0, self._pace()
        while (age := time.monotonic() - began) < plan.limit and (
            age < plan.seconds
            or load.created < plan.jobs
            or strikes < plan.strikes
            or (self._awaits_old_worker and not self._violations)
        ):
            self._read_ledger()
            if load.created - len(self._ended) < _BACKLOG:
                load.push()
            self._replace_exited()
            faults.end_expired()
            if plan.operator:
                self._operator.act()
            if plan.operator and age > plan.seconds / 3 and not self._has_rotated:
                self._rotate_key()
                jobs.dispatch(load.plain(), front=True)  # so that an old worker fetches one despite the backlog
            if self._busy and next(pace):
                time.sleep(self._rng.uniform(0, _JITTER))
                strikes += faults.inject(self._rng.choices(kinds, weights)[0], self._commands, self._busy)
            time.sleep(_POLL_INTERVAL)
        faults.end_expired(force=True)

    def _rotate_key(self) -> None:
        """Simulate a careless one-step rotation: sign with a new key that the running workers lack."""
        self._has_rotated = True
        app = create_app(str(self._folder), self._connection, rotated=True)
        self._stack.callback(app.extensions["chaos"].close)
        self._stack.callback(app.extensions["flask_jobs"].connections.close)
        self._stack.enter_context(app.app_context())
        if self._is_atomic:
            self._stack.callback(db.engine.dispose)
        self._ledger.record_event("fault", kind="rotate key", pids=[], computed=[])

    def _deploy_key(self) -> None:
        """Restart the workers with the new key, once."""
        if self._has_rotated and not (flag := self._folder / "rotated").exists():
            flag.touch()
            self._operator.restart()

    def _pace(self) -> Iterator[bool]:
        """Yield whether the next fault is due."""
        plan = self._plan
        is_paced_by_jobs = bool(plan.jobs and plan.strikes)
        mean, due = plan.jobs / plan.strikes if is_paced_by_jobs else plan.every, 0.0
        while True:
            now = len(self._ended) if is_paced_by_jobs else time.monotonic()
            yield now >= due
            if now >= due:
                due = now + self._rng.expovariate(1 / mean)

    def _drain(self) -> None:
        """Wait for the remaining jobs to finish, then stop the commands."""
        driver, deadline = jobs.driver(), time.monotonic() + self._plan.drain_timeout
        self._deploy_key()
        driver.resume("default")  # an expired pause stays in the store
        while True:
            # Measure in the order in which a chain passes through the queues, so that none is missed.
            sizes = [driver.size(queue) for queue in ("default", WAITS_QUEUE, "default")]
            is_empty = not any(size.ready + size.delayed + size.reserved + size.waiting for size in sizes)
            if driver.count_failed(name="chaos.rejected"):
                self._operator.retry()
            elif is_empty and not self._awaits_scan():
                break
            self._replace_exited()
            if time.monotonic() >= deadline:
                self._violations.append(f"after {self._plan.drain_timeout:g} s of peace there are still {sizes}")
                break
            time.sleep(0.1)
        for command in self._commands:
            command.stop()
        self._check_exits(self._commands)
        self._commands = []
        self._read_ledger()
        _, left = psutil.wait_procs(list(_alive(self._known)), timeout=10)
        self._violations += [f"worker {process.pid} has outlived its command" for process in left]

    def _awaits_scan(self) -> bool:
        """Whether an old worker has left heads for the periodic scan to remove. Current workers leave none."""
        return self._plan.old_release is not None and has_heads(self._connection)

    def _check(self) -> Findings:
        """Run the checks after all commands have exited."""
        self._read_ledger()
        driver, failed = jobs.driver(), []
        while page := driver.failed(before=failed[-1].position if failed else None, limit=500):
            failed += page
        self._timeline = Timeline(self._lines)
        findings = Check(self._timeline, failed, self._written_pages() if self._is_atomic else ()).all()
        check_outcomes(self._timeline, _outcome_of, findings)
        while driver.flush() or driver.prune_batches(older_than=0):
            pass
        locking = (line for line in self._lines if line.get("kind") in _LOCKS)
        locks = {f"{_LOCKS[line['kind']]}/chaos.{line['kind']}/{line['key']}" for line in locking}
        locks |= {
            f"{_LOCKS[line['guard']]}/{waiting_name(line['guard'], is_atomic=line['is_atomic'])}/{line['key']}"
            for line in self._lines
            if line.get("guard") in _LOCKS
        }
        removed = {line["id"] for line in self._lines if line["event"] in ("cancelled", "stopped")}
        findings.violations += [f"still held: {key}" for key in held_locks(driver.store, locks, removed=removed)]
        left = (what for what in left_behind(self._connection) if "record" not in what)  # records outlive their jobs
        findings.violations += [f"left in the store: {what}" for what in left]
        if any("lock" in violation for violation in findings.violations):
            findings.violations.append(f"live locks at the end: {driver.store.holds()}")
        return findings

    def _written_pages(self) -> list[tuple[str, int]]:
        with db.engine.connect() as connection:
            return [(label, page) for label, page in connection.execute(written_pages.select())]

    def _read_ledger(self) -> None:
        for line in self._reader.new():
            self._lines.append(line)
            if line["event"] == "worker":
                self._known.add(line["pid"])
            elif line["event"] == "unverified":
                self._deploy_key()
            elif line["event"] == "taken":
                self._busy.add(line["pid"])
            elif line["event"] == "skipped":
                self._ended.add(line["id"])
            elif line["event"] in ("end", "hook", "cancelled"):
                self._ended.add(line["label"])
                if line.get("is_old") and line["was_in_line"]:
                    self._awaits_old_worker = False

    def _replace_exited(self) -> None:
        """Replace each command that has exited."""
        exited = [command for command in self._commands if not command.is_alive]
        self._check_exits(exited)
        self._commands = [command for command in self._commands if command not in exited]
        while sum(command.release is None for command in self._commands) < self._plan.commands:
            self._start(self._plan.processes)
        if self._plan.old_release is not None and not any(command.release for command in self._commands):
            self._start(1, self._plan.old_release)

    def _start(self, processes: int, release: Path | None = None) -> None:
        options = ["--processes", str(processes), "--threads", str(self._plan.threads)]
        options += ["--preload"] if self._plan.preload else []
        options += ["--queue", f"{WAITS_QUEUE},default"] if release is None else []
        self._commands.append(Command(self._folder, self._worker_connection, self._started, *options, release=release))
        self._started += 1

    def _check_exits(self, commands: list[Command]) -> None:
        self._violations += [
            exit_error for command in commands if (exit_error := self._exit_error(command)) is not None
        ]

    def _exit_error(self, command: Command) -> str | None:
        return command.exit_error(may_be_disconnected="cut" in self._plan.faults)

    def _close(self) -> None:
        for command in self._commands:
            command.end()
        for process in _alive(self._known):
            process.kill()
        self._app.extensions["flask_jobs"].connections.close()
        self._reader.close()
        self._ledger.close()


def _outcome_of(job_id: str) -> str | None:
    info = jobs.find_job(job_id)
    return None if info is None else info.outcome


@contextmanager
def _ignore_exited() -> Iterator[None]:
    try:
        yield
    except psutil.NoSuchProcess:
        return


def _alive(pids: set[int]) -> Iterator[psutil.Process]:
    """Yield the workers that are still running, skipping PIDs that the system has reused."""
    for pid in pids:
        with _ignore_exited():
            process = psutil.Process(pid)
            if "tests.chaos.app:create_app" in " ".join(process.cmdline()):
                yield process
