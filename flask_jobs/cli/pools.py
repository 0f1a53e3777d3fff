"""Turns the options of `flask jobs work` and the entries of `JOBS_POOLS` into the settings of worker pools."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from datetime import timedelta
from typing import Any

import click
from click.core import ParameterSource

from .._internal.app_warnings import warn
from ..app_state import current_state
from ..config.job_defaults import POOL_KEYS, find_owners
from ..config.normalize import POOL_OPTIONS
from ..driver import KeepsNotes, Renewable
from ..driver.validation import did_you_mean
from ..errors import ConfigurationError, InvalidArgument
from ..registry.options import WorkerDefaults
from ..worker.settings import PoolRules, WorkerSettings, WorkSettings, check_timeouts, job_timeouts, safety_margin
from .parameters import is_given
from .target import CommandTarget
from .wildcard import create_wildcard

Options = Mapping[str, Any]
"""Parsed options of `flask jobs work`, by parameter name."""

# Maps the keys of a pool to parameter names.
_KEYS = {key: "queues" if key == "queue" else key for key in POOL_OPTIONS}

_FIXED_SIZE = dict.fromkeys(("clear_in", "jobs_each", "total"))


def read_pools(work: click.Command) -> dict[str, Options]:
    """Parse `JOBS_POOLS` like the options of the `work` command. Each pool gets a name, a connection and queues."""
    config = current_state().config
    parameters = {parameter.name: parameter for parameter in work.params}
    if not isinstance(config.pools, Mapping):
        _reject_invalid_json(config.pools, "JOBS_POOLS")
        raise ConfigurationError(f"JOBS_POOLS must be a dict of pools, not {type(config.pools).__name__}.")
    pools: dict[str, Options] = {}
    for name, configured in config.pools.items():
        # The name is part of a note's key, and must not be mistaken for a pid.
        if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z][\w.-]{0,29}", name, re.ASCII):
            raise ConfigurationError(
                f"JOBS_POOLS has the name {name!r}. Use up to 30 letters, digits, '_', '.' or '-', with a letter first."
            )
        where = f"JOBS_POOLS[{name!r}]"
        pool = dict[str, Any](name=name, is_pool=True)
        if not isinstance(configured, Mapping):
            _reject_invalid_json(configured, where)
            raise ConfigurationError(f"{where} must be a dict of settings, not {type(configured).__name__}.")
        for key, value in configured.items():
            if (option := _KEYS.get(key)) is None:
                raise ConfigurationError(
                    f"{where} has no setting {key!r}.{did_you_mean(key, _KEYS)} The choices are {', '.join(_KEYS)}."
                )
            _reject_invalid_json(value, f"{where}[{key!r}]")
            with _as_configuration_error(f"{where}[{key!r}]"):
                pool[option] = parameters[option].type.convert(_as_text(value), None, None)
        with _as_configuration_error(where):
            connection = config.connection(pool.get("connection"))
        pools[name] = {"queues": {connection.queue: 0}, **pool, "connection": connection.name}
    for name, own in pools.items():
        siblings = [other for other in pools.values() if other["connection"] == own["connection"]]
        pools[name] = {**own, "named_queues": [queue for other in siblings for queue in other["queues"]]}
    return pools


def _reject_invalid_json(value: object, where: str) -> None:
    """Raise if the value is text that starts like JSON but has a syntax error. The message does not quote it."""
    if not isinstance(value, str) or not value.startswith(("{", "[")):
        return
    try:
        json.loads(value)
    except json.JSONDecodeError as error:
        raise ConfigurationError(f"{where} is not valid JSON: {error}.") from None


def _as_text(value: object) -> str:
    if isinstance(value, Mapping):
        return ",".join(f"{queue}:{weight}" for queue, weight in value.items())
    if isinstance(value, list | tuple):
        return ",".join(map(_as_text, value))
    return str(value.total_seconds() if isinstance(value, timedelta) else value)


@contextmanager
def _as_configuration_error(where: str) -> Iterator[None]:
    try:
        yield
    except (click.UsageError, ConfigurationError, InvalidArgument) as error:
        raise ConfigurationError(f"{where}: {error}") from None


def connection_defaults(connection: str | None) -> dict[str, Any]:
    """Return the job defaults that a connection sets, as options of `work`."""
    config = current_state().config
    if (settings := config.connections.get(connection or config.default)) is None:
        return {}  # `CommandTarget` reports the unknown name
    return {POOL_KEYS[name]: value for name, value in asdict(settings.job_defaults).items() if value is not None}


def apply_connection_defaults(options: Options, pools: Sequence[Options]) -> dict[str, Any]:
    """Return the options of `work`, with the connection's job defaults for those that the user has not set."""
    defaults = connection_defaults((pools[0] if pools else options)["connection"])
    return {**options, **{option: value for option, value in defaults.items() if not is_given(option)}}


def _is_on_command_line(option: str) -> bool:
    return click.get_current_context().get_parameter_source(option) is ParameterSource.COMMANDLINE


def select_pools(work: click.Command, options: Options) -> list[Options]:
    """Return the pools that `--pool` names, or else all pools of the connection. `--queue` selects none."""
    names = dict.fromkeys(options["pools"])
    if options["queues"] is not None:
        if names:
            raise click.UsageError("Pass either --pool or --queue.")
        with suppress(ConfigurationError):  # an invalid pool must not stop a worker that uses none
            _warn_of_ignored_options(read_pools(work), options)
        return []
    pools = read_pools(work)
    for name in names:
        if name not in pools:
            raise click.BadParameter(f"JOBS_POOLS has no {name!r}.{did_you_mean(name, pools)}", param_hint="--pool")
    connection = options["connection"] or next((pools[name]["connection"] for name in names), None)
    connection = CommandTarget.of(connection).name
    for name in names or pools:
        if (other := pools[name]["connection"]) != connection:
            message = f"The pool {name} uses connection {other}, so it needs its own `flask jobs work --pool {name}`."
            if names:
                raise click.UsageError(message)
            warn(_print_warning, "pool-connection", message)
    return [pools[name] for name in names or pools if pools[name]["connection"] == connection]


def _print_warning(text: str) -> None:
    click.echo(f"Warning: {text}", err=True)


def _warn_of_ignored_options(pools: Mapping[str, Options], options: Options) -> None:
    """Warn if a worker with `--queue` gives jobs other defaults than their pool does, unless its flags ask for that."""
    connection = options["connection"] or current_state().config.default
    queues = {name: pool["queues"] for name, pool in pools.items() if pool["connection"] == connection}
    owners = {name for queue in options["queues"] for name in (queues if queue == "*" else find_owners(queue, queues))}
    used = apply_connection_defaults(options, [])
    for name in sorted(owners):
        differing = [key for key in POOL_KEYS.values() if pools[name].get(key, used[key]) != used[key]]
        if ignored := [key for key in differing if not _is_on_command_line(key)]:
            flags = " ".join(f"--{key} {_as_text(pools[name][key])}" for key in ignored)
            warn(
                _print_warning,
                "ignored-pool",
                f"With --queue, this worker ignores these settings of JOBS_POOLS[{name!r}]: "
                f"{', '.join(ignored)}. Use --pool {name} instead, or pass {flags}.",
            )


def merge_pools(pools: Sequence[Options], *, is_supervised: bool) -> Options:
    """Return the options of a command that runs these pools: all their queues, and their longest timeout."""
    keys = [key for key, option in _KEYS.items() if key != "connection" and _is_on_command_line(option)]
    given = [f"--{key.replace('_', '-')}" for key in keys]
    if given and is_supervised:
        raise click.UsageError(f"Set {', '.join(given)} for each pool in JOBS_POOLS, or pass --queue to ignore pools.")
    timeout = apply_connection_defaults(click.get_current_context().params, pools)["timeout"]
    timeouts = [timeout] if _is_on_command_line("timeout") else [pool.get("timeout", timeout) for pool in pools]
    queues = {queue: 0 for pool in pools for queue in pool["queues"]}
    shared = {key: pools[0][key] for key in ("connection", "named_queues")}
    return {**shared, "queues": queues, "timeout": max(timeouts) if all(timeouts) else 0}


def plan_pools(target: CommandTarget, options: Options, pools: Sequence[Options]) -> list[WorkSettings]:
    """Return the settings of each pool that a supervisor runs. Balanced pools are expanded into plain ones.

    `options` are the defaults of every pool, so they must not include the result of `merge_pools`.
    """
    if not pools and not options["balance"]:
        return [build_settings(target, options)]
    planned: list[Options] = []
    for pool in pools:
        with _as_configuration_error(f"JOBS_POOLS[{pool['name']!r}]"):
            merged = _with_defaults(pool, options)
            build_settings(target, merged)
            planned += _expand(merged)
    planned = planned or _expand({**options, "queues": options["queues"] or {target.settings.queue: 0}})
    # Workers divide their container's memory by the process count of the whole command.
    processes = {"processes": [sum(pool["processes"][1] for pool in planned)] * 2, **_FIXED_SIZE}
    keys = (*_KEYS.values(), "name", "is_pool", "named_queues")
    sent = [
        {key: pool.get(key) for key in keys} | processes | {"has_siblings": pool["balance"] or pool["processes"][1] > 1}
        for pool in planned
    ]
    return [
        replace(build_settings(target, pool), worker_options=json.dumps(own))
        for pool, own in zip(planned, sent, strict=True)
    ]


def _with_defaults(pool: Options, defaults: Options) -> Options:
    """Return the pool with the defaults filled in, except for autoscaling defaults that conflict with its settings."""
    minimum, maximum = pool.get("processes", defaults["processes"])
    if minimum == maximum:
        return {**defaults, **_FIXED_SIZE, **pool}
    if "clear_in" in pool or "jobs_each" in pool:
        return {**defaults, "clear_in": None, "jobs_each": None, **pool}
    return {**defaults, **pool}


def _expand(pool: Options) -> list[Options]:
    """Split a balanced pool into one process for each queue, and a pool that serves all queues."""
    if not pool["balance"]:
        return [pool]
    queues = pool["queues"]
    (minimum, maximum) = pool["processes"]
    if minimum <= len(queues):
        raise click.UsageError(
            f"Balancing needs at least {len(queues) + 1} processes: one for each queue, and one that serves them all."
        )
    pool = {**pool, "named_queues": pool.get("named_queues") or list(queues)}
    reserved = [{**pool, **_FIXED_SIZE, "queues": {queue: 0}, "processes": (1, 1)} for queue in queues]
    weights = {queue: weight or 1 for queue, weight in queues.items()}
    return [*reserved, {**pool, "queues": weights, "processes": (minimum - len(queues), maximum - len(queues))}]


def build_settings(target: CommandTarget, options: Options) -> WorkSettings:
    """Return the settings for these options. Raise if they conflict, or would let a job run twice concurrently."""
    is_renewed = target.settings.renew and isinstance(target.driver, Renewable)
    retry_after = target.settings.retry_after
    queues = options["queues"]
    backoff = options["backoff"]
    # Without lease renewal, a job must finish shortly before its lease expires.
    lease = None if is_renewed else retry_after - safety_margin(retry_after)
    is_concurrent = options["threads"] > 1 or options.get("has_siblings", options["processes"][1] > 1)
    settings = WorkSettings(
        WorkerSettings(
            queues=tuple(queues or [target.settings.queue]),
            shares=tuple(share for share in (queues or {}).values() if share),
            defaults=WorkerDefaults(options["tries"], options["timeout"], backoff and tuple(backoff), lease=lease),
            sleep=options["sleep"],
            once=options["once"],
            stop_when_empty=options["stop_when_empty"],
            max_jobs=options["max_jobs"] or None,
            max_time=options["max_time"] or None,
            recycle_after=options["recycle"] or None,
            give_up_after=options["give_up_after"] or None,
            renew=is_renewed,
            retry_after=retry_after,
            prefetch=target.settings.prefetch,
            wildcard=create_wildcard(target, queues or (), options.get("named_queues") or ()),
        ),
        processes=options["processes"][1],
        pool=_pool_rules(options),
        threads=options["threads"],
        grace=options["grace"],
        start_timeout=options["start_timeout"],
        memory=options["memory"],
        name=options["name"],
        force=options["force"],
        reload=options["reload"],
        job_timeouts=job_timeouts(target.state.registry),
        is_pool=bool(options.get("is_pool")),
        prefetch_rows=is_concurrent if target.settings.prefetch_rows is None else target.settings.prefetch_rows,
    )
    if options["total"] is not None and not isinstance(target.driver, KeepsNotes):
        raise ConfigurationError(
            f"The connection {target.name!r} cannot coordinate hosts to share --total. Give each host its own range "
            "with --processes."
        )
    if findings := check_timeouts(options["timeout"], settings.job_timeouts, retry_after=retry_after, renew=is_renewed):
        raise ConfigurationError(str(findings[0]))
    return settings


def _pool_rules(options: Options) -> PoolRules | None:
    """Return the autoscaling rules, or None for a fixed-size pool."""
    (minimum, maximum), clear_in, jobs_each = options["processes"], options["clear_in"], options["jobs_each"]
    if minimum == maximum:
        if any(options[name] is not None for name in _FIXED_SIZE):
            raise click.UsageError(
                "--clear-in, --jobs-each and --total need a range of processes, such as --processes 1-10."
            )
        return None
    if clear_in is not None and jobs_each is not None:
        raise click.UsageError("Pass either --clear-in or --jobs-each.")
    needs_worker = options["once"] or options["stop_when_empty"] or options["reload"]
    rules = PoolRules(max(minimum, int(needs_worker)), maximum, jobs_each=jobs_each, total=options["total"])
    return rules if clear_in is None else replace(rules, clear_in=clear_in)
