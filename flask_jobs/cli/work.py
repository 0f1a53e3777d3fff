"""The `work` command, which reads its options and starts a supervisor or a worker."""

from __future__ import annotations

import gc
import os
import socket
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from flask.cli import ScriptInfo

from .. import drivers
from .._internal.portability import can_fork_workers, can_supervise, read_peak_memory
from ..app_state import current_state
from ..driver import KeepsNotes, Renewable
from ..errors import ConfigurationError, ConnectionLost, JobsError, StoreRefused
from ..registry.options import WorkerDefaults
from ..supervisor.spawn.command import own_command_line
from ..supervisor.spawn.early import discard_early_worker, fork_early_worker, import_early
from ..supervisor.spawn.fork_safety import find_obstacles, find_shared_resources
from ..supervisor.spawn.fork_server import ForkServer
from ..supervisor.spawn.preload import renew_fork_server, start_fork_server
from ..worker import main as worker_main
from ..worker.main import (
    SUPERVISOR_NAME,
    WORKER_NAME,
    reject_green_threads,
)
from ..worker.process import VARIABLE, SupervisorHandle
from ..worker.settings import PoolRules, WorkerSettings, WorkSettings, check_timeouts, job_timeouts, safety_margin
from . import parameters
from .group import jobs_cli
from .log_output import json_events, log_to_stderr, thread_named
from .output import exit_with, say
from .stoppable import StoppableCommand, watch_outputs
from .target import CommandTarget, connection_option


class WorkCommand(StoppableCommand):
    """Forks the first worker before loading the application, if this process will be the supervisor."""

    def invoke(self, ctx: click.Context) -> Any:
        """Load the application and run the command."""
        if _can_fork_early(ctx):
            with suppress(OSError):  # only an optimization: the supervisor can start the worker itself
                fork_early_worker()
            ctx.call_on_close(discard_early_worker)
        return super().invoke(ctx)


def _can_fork_early(context: click.Context) -> bool:
    """Whether a worker will be needed and this process is still safe to fork."""
    options, info = context.params, context.find_object(ScriptInfo)
    if options["preload"] or options["in_process"] or options["processes"][0] == 0 or VARIABLE in os.environ:
        return False
    # A custom script may already have loaded the application.
    is_plain_flask = info is not None and info.create_app is None and getattr(info, "_loaded_app", info) is None
    is_main = threading.current_thread() is threading.main_thread()
    if not can_fork_workers() or not is_plain_flask or not is_main or _own_command_line() is None:
        return False
    return not any(find_obstacles()) and not any(find_shared_resources())


def _import_driver_early(connection: str | None) -> None:
    """Have the first worker import the driver in parallel with this process."""
    with suppress(JobsError):  # the command raises this error later
        import_early(f"{drivers.__name__}.{current_state().connections.settings(connection).driver}.driver")


def _check_preload(context: click.Context, parameter: click.Parameter, enabled: bool) -> bool:
    """Raise a usage error for `--preload` if this system cannot fork workers safely."""
    if enabled and not can_fork_workers():
        raise click.BadParameter("Workers can be forked on Linux only. Remove --preload.", context, parameter)
    return enabled


@jobs_cli.command(cls=WorkCommand)
@connection_option
@click.option(
    "--queue",
    "queues",
    type=parameters.queue_shares,
    metavar="A,B",
    help="Queues in priority order. With weights A:3,B:1, workers check A first three times out of four.",
)
@click.option(
    "--processes",
    type=parameters.process_range,
    default="1",
    show_default=True,
    metavar="N or MIN-MAX",
    help="Number of worker processes, or a range for autoscaling.",
)
@click.option(
    "--clear-in",
    type=parameters.positive_seconds,
    metavar="SECONDS",
    help="With a range: enough processes to start all due jobs within this time. Default: 30.",
)
@click.option(
    "--jobs-each",
    type=click.IntRange(min=1),
    metavar="JOBS",
    help="With a range: one process, or thread, per this many due jobs.",
)
@click.option(
    "--total",
    type=click.IntRange(min=1),
    metavar="N",
    help="With a range: the maximum number of processes across all hosts.",
)
@click.option(
    "--threads", type=click.IntRange(1, 64), default=1, show_default=True, help="Concurrent jobs per process."
)
@click.option(
    "--preload",
    is_flag=True,
    callback=_check_preload,
    help="Load the app once, and fork the worker processes (Linux).",
)
@click.option("--once", is_flag=True, help="Fetch jobs once, run them, and exit.")
@click.option("--stop-when-empty", is_flag=True, help="Exit when no job is due.")
@click.option(
    "--max-jobs", type=click.IntRange(min=0), default=0, help="Stop each process after this many jobs; 0: no limit."
)
@click.option("--max-time", type=parameters.seconds, default=0, help="Exit after this many seconds; 0: no limit.")
@click.option(
    "--give-up-after",
    type=parameters.seconds,
    default=0,
    help="Exit when the store has been unavailable for this many seconds; 0: no limit.",
)
@click.option(
    "--recycle",
    type=click.IntRange(min=0),
    default=0,
    metavar="JOBS",
    help="Replace each process after this many jobs; 0: never.",
)
@click.option(
    "--memory",
    type=click.FloatRange(min=0),
    metavar="MB",
    help=(
        "Replace a process that uses more memory than this; 0: no limit. Default: before its container runs out of "
        "memory."
    ),
)
@click.option(
    "--grace",
    type=parameters.seconds,
    default=30,
    show_default=True,
    help="Seconds that running jobs have to finish during shutdown.",
)
@click.option(
    "--start-timeout",
    type=parameters.seconds,
    default=300,
    show_default=True,
    help="Seconds that a worker process may take to start; 0: no limit.",
)
@click.option("--sleep", type=parameters.seconds, default=3, show_default=True, help="Maximum polling interval.")
@click.option("--tries", type=click.IntRange(min=0), help="Default maximum attempts per job; 0: no limit.")
@click.option(
    "--timeout", type=parameters.seconds, default=60, show_default=True, help="Seconds per attempt; 0: no limit."
)
@click.option("--backoff", type=parameters.seconds_list, metavar="SECONDS,...", help="Delays between attempts.")
@click.option(
    "--reload/--no-reload",
    default=None,
    help="Replace a worker process when its code has changed. Default: with flask --debug.",
)
@click.option(
    "--health-port",
    type=parameters.port_address,
    metavar="PORT",
    help="Serve health probes on this local port; use 0.0.0.0:PORT for remote probes.",
)
@click.option(
    "--heartbeat",
    type=parameters.writable_file,
    metavar="FILE",
    help="Touch this file while each worker fetches or runs jobs.",
)
@click.option("--force", is_flag=True, help="Run jobs even in maintenance mode.")
@click.option("--in-process", is_flag=True, help="Run jobs in this process, without a supervisor, for a debugger.")
@click.option("--name", metavar="NAME", help="Name of the worker in the log, instead of worker-1.")
@click.option("--verbose", "-v", is_flag=True, help="Log more detail, unless the app configures logging.")
@click.option("--json", "as_json", is_flag=True, help="Write each event to stdout as a line of JSON.")
def work(
    *,
    connection: str | None,
    queues: dict[str, int] | None,
    processes: tuple[int, int],
    clear_in: float | None,
    jobs_each: int | None,
    total: int | None,
    threads: int,
    preload: bool,
    once: bool,
    stop_when_empty: bool,
    max_jobs: int,
    max_time: float,
    give_up_after: float,
    recycle: int,
    memory: float | None,
    grace: float,
    start_timeout: float,
    sleep: float,
    tries: int | None,
    timeout: float,
    backoff: tuple[float, ...] | None,
    reload: bool | None,
    health_port: tuple[str, int] | None,
    heartbeat: Path | None,
    force: bool,
    in_process: bool,
    name: str | None,
    verbose: bool,
    as_json: bool,
) -> None:
    """Run jobs until told to stop.

    Starts worker processes and supervises them: when one dies, its jobs are recovered immediately and the process is
    replaced.

    SIGTERM, Ctrl-C or a closed terminal stops the command when the running jobs are done, or after --grace; a second
    signal interrupts them immediately. An interrupted job returns to its queue without using an attempt. SIGUSR2 pauses
    the workers, SIGCONT resumes them.

    --tries, --timeout and --backoff are defaults for jobs that do not set their own.

    Exit codes: 0 after a stop, a limit or an empty queue; 1 after an error, or if a job was interrupted; 2 if the
    command line is invalid; 3 if the store was unavailable for longer than --give-up-after.
    """
    handle = SupervisorHandle.take()
    reload = current_state().app.debug if reload is None else reload
    pool = _pool_rules(processes, clear_in, jobs_each, total, needs_worker=once or stop_when_empty or reload)
    _reject_unavailable_options(click.get_current_context().params)
    reject_green_threads()
    _import_driver_early(connection)
    target = CommandTarget.of(connection)
    is_renewed = target.settings.renew and isinstance(target.driver, Renewable)
    retry_after = target.settings.retry_after
    # Without lease renewal, a job must finish shortly before its lease expires.
    lease = None if is_renewed else retry_after - safety_margin(retry_after)
    settings = WorkSettings(
        WorkerSettings(
            queues=tuple(queues or [target.settings.queue]),
            shares=tuple(share for share in (queues or {}).values() if share),
            defaults=WorkerDefaults(tries, timeout, backoff, lease=lease),
            sleep=sleep,
            once=once,
            stop_when_empty=stop_when_empty,
            max_jobs=max_jobs or None,
            max_time=max_time or None,
            recycle_after=recycle or None,
            give_up_after=give_up_after or None,
            renew=is_renewed,
            retry_after=retry_after,
            prefetch=target.settings.prefetch,
        ),
        processes=processes[1],
        pool=pool,
        threads=threads,
        grace=grace,
        start_timeout=start_timeout,
        memory=memory,
        name=name,
        force=force,
        reload=reload,
        job_timeouts=job_timeouts(target.state.registry),
    )
    _check(target, settings)
    command = None if in_process or handle is not None or not can_supervise() else _own_command_line()
    fork_server = None
    if preload:
        if command is not None:
            try:
                fork_server, handle = start_fork_server()
            except ConfigurationError as error:
                raise click.UsageError(str(error)) from None
        elif handle is not None:
            handle = renew_fork_server(handle)
        # A forked process gets new drivers. Look up the connection again, so the worker and its jobs share a driver.
        target = CommandTarget.of(connection)
    watch_outputs(click.get_current_context())
    process_name = _process_name(settings, handle, is_supervisor=command is not None)
    with ExitStack() as stack:
        stack.enter_context(thread_named(process_name))
        stack.enter_context(log_to_stderr(verbose=verbose, name=process_name))
        if as_json:
            stack.enter_context(json_events(target.state.app, process_name))
        if handle is not None:
            gc.freeze()  # the app lives as long as the process, so the garbage collector can skip it
            exit_with(worker_main.run(target, replace(settings, name=process_name), handle))
        else:
            exit_with(_supervise(target, settings, command, fork_server))


def _reject_unavailable_options(options: Mapping[str, Any]) -> None:
    """Raise a usage error for options that this system cannot honor."""
    names = ["--memory"] if options["memory"] and read_peak_memory() is None else []
    if not can_supervise():
        names += ["--processes"] if options["processes"] != (1, 1) else []
        needs_supervisor = ("reload", "recycle", "health_port", "heartbeat")
        names += [f"--{name.replace('_', '-')}" for name in needs_supervisor if options[name]]
    if names:
        raise click.UsageError(
            f"Not available on this system: {', '.join(names)}. Supervised workers need Linux, macOS or WSL."
        )


def _pool_rules(
    processes: tuple[int, int], clear_in: float | None, jobs_each: int | None, total: int | None, *, needs_worker: bool
) -> PoolRules | None:
    """Return the autoscaling rules, or None for a fixed-size pool. If `needs_worker`, the minimum is at least 1."""
    minimum, maximum = processes
    if minimum == maximum:
        if any(option is not None for option in (clear_in, jobs_each, total)):
            raise click.UsageError(
                "--clear-in, --jobs-each and --total need a range of processes, such as --processes 1-10."
            )
        return None
    if clear_in is not None and jobs_each is not None:
        raise click.UsageError("Pass either --clear-in or --jobs-each.")
    rules = PoolRules(max(minimum, 1) if needs_worker else minimum, maximum, jobs_each=jobs_each, total=total)
    return rules if clear_in is None else replace(rules, clear_in=clear_in)


def _check(target: CommandTarget, settings: WorkSettings) -> None:
    """Raise if the configuration would leave workers without jobs, or let them run the same job concurrently."""
    if target.driver.runs_inline:
        raise ConfigurationError(
            f"The connection {target.name!r} runs each job where it is dispatched, so it needs no worker. Choose "
            "another one with --connection."
        )
    if target.settings.driver == "fake" and not target.driver.durable:
        raise ConfigurationError(
            f"The connection {target.name!r} only records jobs, so it needs no worker. Choose another one with "
            "--connection."
        )
    if settings.pool is not None and settings.pool.total is not None and not isinstance(target.driver, KeepsNotes):
        raise ConfigurationError(
            f"The connection {target.name!r} cannot coordinate hosts to share --total. Give each host its own range "
            "with --processes."
        )
    target.state.serializer_for(target.driver)
    worker = settings.worker
    findings = check_timeouts(
        worker.defaults.timeout, settings.job_timeouts, retry_after=worker.retry_after, renew=worker.renew
    )
    if findings:
        raise ConfigurationError(str(findings[0]))


def _own_command_line() -> Sequence[str] | None:
    context = click.get_current_context()
    return own_command_line(*(one.info_name or "" for one in (context.parent, context) if one is not None))


def _process_name(settings: WorkSettings, handle: SupervisorHandle | None, *, is_supervisor: bool) -> str:
    """Return the name that identifies this process in the log."""
    if handle is None:
        return settings.name or (SUPERVISOR_NAME if is_supervisor else WORKER_NAME)
    if settings.name and settings.processes == 1:
        return settings.name
    return f"{settings.name or WORKER_NAME}-{handle.slot}"


def _supervise(
    target: CommandTarget, settings: WorkSettings, command: Sequence[str] | None, fork_server: ForkServer | None
) -> int:
    """Run the supervisor, or a standalone worker if there is no `command`, and return the exit code."""
    from ..supervisor import main  # deferred, so that worker processes start faster

    options = click.get_current_context().params
    if command is None:
        _reject_supervisor_options(options)

    def on_ready() -> None:
        _announce(target, settings)
        with suppress(ConnectionLost, StoreRefused):  # the workers will log the outage
            target.warn_of_misspelling(*settings.worker.queues)
        main.log_findings(target, settings, grace=None if parameters.is_given("grace") else settings.grace)
        if not can_supervise():
            say("Development worker: this system has no supervision, hard time limits or reloading.", err=True)
        elif command is None and not options["in_process"]:
            reason = "the command was not invoked from the command line"
            say(f"Running jobs in this process, without a supervisor: {reason}.", err=True)

    gc.freeze()
    return main.run(
        target,
        settings,
        command=command,
        fork_server=fork_server,
        health_socket=options["health_port"] and _listen(options["health_port"]),
        heartbeat=options["heartbeat"],
        on_ready=on_ready,
    )


def _reject_supervisor_options(options: Mapping[str, Any]) -> None:
    """Raise a usage error for options that a standalone worker cannot honor."""
    if options["health_port"] or options["heartbeat"]:
        raise click.UsageError("--health-port and --heartbeat need a supervisor: remove --in-process.")
    if options["in_process"] and parameters.is_given("preload"):
        raise click.UsageError("--preload needs a supervisor, which forks workers: remove --in-process.")
    if options["in_process"] and options["reload"] and parameters.is_given("reload"):
        raise click.UsageError("--reload needs a supervisor, which replaces workers: remove --in-process.")
    if options["processes"][1] > 1:
        raise click.UsageError(
            "--processes above 1 needs a supervisor: remove --in-process, and run this from the command line."
        )


def _listen(port: tuple[str, int]) -> socket.socket:
    try:
        return socket.create_server(port, family=socket.AF_INET6 if ":" in port[0] else socket.AF_INET)
    except OSError as error:
        reason = str(error.strerror or error).partition(" (while")[0]
        problem = f"Cannot listen on port {port[1]} of {port[0]}: {reason}."
        raise click.BadParameter(problem, param_hint="--health-port") from None


def _announce(target: CommandTarget, settings: WorkSettings) -> None:
    name = "" if settings.name is None else f" {settings.name!r}"
    worker = settings.worker
    shares = [f":{share}" for share in worker.shares] or [""] * len(worker.queues)
    queues = ", ".join(f"{queue}{share}" for queue, share in zip(worker.queues, shares, strict=True))
    processes, threads, pool = settings.processes, settings.threads, settings.pool
    sizes = [f"{processes} processes"] if processes > 1 else []
    sizes = sizes if pool is None else [f"{pool.min_processes} to {pool.max_processes} processes"]
    sizes += [f"{threads} threads each" if sizes else f"{threads} threads"] if threads > 1 else []
    size = f", {' of '.join(sizes)}" if sizes else ""
    click.echo(f"Worker{name} (pid {os.getpid()}) on connection {target.name}, queues {queues}{size}.", err=True)
