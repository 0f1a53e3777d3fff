"""Commands of operators to supervisors: pause, resume or leave, and stop a running job.

A command is a note that every supervisor reads within two seconds. One that no supervisor has followed ends after a
minute.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

from ...driver import Driver, Inspectable, KeepsNotes, StoresFailedJobs
from ...errors import InvalidArgument
from ...stored import State, StoredJob, StoredNote
from .audit_log import Action, record_action
from .heartbeats import SupervisorReport, WorkerReport, read_heartbeats
from .notes import CONTROL_COMMANDS, NoteStore

_MAX_COMMANDS = 1_000

# The key of a command is this and the id of the job, or a supervisor and "all" or the pid of one worker.
_STOP = "stop/"

EVERY_SUPERVISOR = "*"
"""In place of the key of one supervisor."""


class ControlCommand(Enum):
    """What workers can be told to do."""

    PAUSE = "pause"
    """Take no jobs."""
    RESUME = "resume"
    """Take jobs again."""
    LEAVE = "leave"
    """End after the present job."""
    RESTART = "restart"
    """The same, for all workers that run now (`flask jobs restart`)."""


@dataclass(frozen=True, slots=True)
class ReceivedCommand:
    """A command to a supervisor, or to the one of its workers with this pid.

    `id` tells the command from all earlier ones. `supervisor` is its key in the roster, or `EVERY_SUPERVISOR`. `age` is
    in seconds.
    """

    id: tuple[str, float]
    supervisor: str
    command: ControlCommand
    pid: int | None
    by: str
    age: float


@dataclass(frozen=True, slots=True)
class StopRequest:
    """The command to stop this attempt of a job."""

    job_id: str
    attempt: int
    by: str


@dataclass(frozen=True, slots=True)
class Commands:
    """All commands of the last minute: those to workers, the oldest first, and by id the jobs to stop."""

    workers: Sequence[ReceivedCommand] = ()
    stops: Mapping[str, StopRequest] = field(default_factory=dict)

    def stop_of(self, job: StoredJob) -> StopRequest | None:
        """Return the command that the running attempt of this job is about to follow."""
        stop = self.stops.get(job.envelope.id)
        is_meant = stop is not None and job.state is State.RESERVED and stop.attempt == job.counters.attempts
        return stop if is_meant else None


@dataclass(frozen=True, slots=True)
class ChosenWorkers:
    """All workers of a supervisor, or one of them."""

    supervisor: SupervisorReport
    worker: WorkerReport | None = None

    def __str__(self) -> str:
        """Return the workers in words."""
        if self.worker is None:
            return f"the workers of supervisor {self.supervisor.pid} on {self.supervisor.host}"
        return f"worker {self.worker.pid} on {self.supervisor.host}"


def choose_workers(driver: Driver, text: str) -> list[ChosenWorkers]:
    """Return the live workers that the text names.

    That is a host, the `--name` of a `flask jobs work`, or the pid of a supervisor or worker, also as ``host:pid``.
    Raises `InvalidArgument` if there are none.
    """
    live = [report for report in read_heartbeats(driver) if not report.is_silent]
    host, _, pid = text.rpartition(":")
    chosen = [ChosenWorkers(report) for report in live if text in (report.host, report.name)]
    for report in live if not chosen else ():
        if host in ("", report.host):
            chosen += [ChosenWorkers(report)] if pid == str(report.pid) else []
            chosen += [ChosenWorkers(report, worker) for worker in report.workers if pid == str(worker.pid)]
    if not chosen:
        raise InvalidArgument(
            f"No worker is called {text!r}. Give a host, the name of a worker, or a pid, as `flask jobs workers` shows "
            "them."
        )
    if host == "" and pid.isdecimal() and len({each.supervisor.host for each in chosen}) > 1:
        hosts = ", ".join(f"{each.supervisor.host}:{pid}" for each in chosen)
        raise InvalidArgument(f"Several hosts have a worker {text}: give one of {hosts}.")
    return chosen


def send_command(
    driver: KeepsNotes, chosen: Sequence[ChosenWorkers], command: ControlCommand, *, by: str, why: str = ""
) -> None:
    """Tell these workers to pause, to resume, or to leave after their present jobs.

    A supervisor that is told to leave ends with all its workers. A single worker that leaves is replaced.
    """
    text = json.dumps({"order": command.value, "by": by})
    driver.write_notes([CONTROL_COMMANDS.note(_address(each), text) for each in chosen])
    for each in chosen:
        record_action(driver, Action(by, command.value, str(each), why=why))


def broadcast_restart(driver: Driver, *, by: str) -> None:
    """Tell all supervisors that run now to end after their present jobs. Nothing is done if the driver keeps no notes.

    They see this at once, and the mark that `worker.stopping.request_restart` makes a little later.
    """
    text = json.dumps({"order": ControlCommand.RESTART.value, "by": by})
    NoteStore(driver).write_if_possible(CONTROL_COMMANDS, {f"{EVERY_SUPERVISOR}/all": text})


def read_commands(driver: Driver) -> Commands:
    """Read all commands of the last minute. There are none if the driver keeps no notes, or its tables have none yet."""
    notes = NoteStore(driver).newest(CONTROL_COMMANDS, limit=_MAX_COMMANDS)
    stops = [stop for note in notes if note.key.startswith(_STOP) and (stop := _stop(note)) is not None]
    workers = [command for note in notes if (command := _received(note)) is not None]
    return Commands(workers[::-1], {stop.job_id: stop for stop in stops})


def request_stops(driver: KeepsNotes, jobs: Iterable[StoredJob], *, by: str) -> None:
    """Ask the supervisors to stop the current attempts of these jobs."""
    texts = {job.envelope.id: json.dumps({"attempt": job.counters.attempts, "by": by}) for job in jobs}
    if texts:
        driver.write_notes([CONTROL_COMMANDS.note(_STOP + job_id, text) for job_id, text in texts.items()])


class StopOutcome(Enum):
    """What became of a job that was to be stopped."""

    STOPPED = "stopped"
    ENDED = "ended"
    """It has ended by itself, well or not."""
    RUNNING = "running"


def outcome_of_stop(driver: Inspectable, job_id: str) -> StopOutcome:
    """Return what has become of a job since `stop_jobs`. A command for an attempt that is over is withdrawn."""
    job, commands = driver.find(job_id), read_commands(driver)
    if job is not None and commands.stop_of(job) is not None:
        return StopOutcome.RUNNING
    if job_id in commands.stops and isinstance(driver, KeepsNotes):
        driver.delete_notes(CONTROL_COMMANDS.name, [_STOP + job_id])
    failed = driver.find_failed(job_id) if job is None and isinstance(driver, StoresFailedJobs) else None
    was_stopped = failed is not None and failed.error.type.endswith(".JobStopped")
    return StopOutcome.STOPPED if was_stopped else StopOutcome.ENDED


def _address(chosen: ChosenWorkers) -> str:
    pid = "all" if chosen.worker is None else chosen.worker.pid
    return f"{chosen.supervisor.key}/{pid}"


def _received(note: StoredNote) -> ReceivedCommand | None:
    """Return the command to workers, or None for any other note and for a command that only a newer release knows."""
    try:
        values, (supervisor, _, pid) = json.loads(note.text), note.key.rpartition("/")
        command, pid_ = ControlCommand(values["order"]), None if pid == "all" else int(pid)
        return ReceivedCommand((note.key, note.at), supervisor, command, pid_, str(values["by"]), note.age)
    except (ValueError, KeyError, TypeError):
        return None


def _stop(note: StoredNote) -> StopRequest | None:
    try:
        values = json.loads(note.text)
        return StopRequest(note.key.removeprefix(_STOP), int(values["attempt"]), str(values["by"]))
    except (ValueError, KeyError, TypeError):
        return None
