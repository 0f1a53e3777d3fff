"""Compares the database connections that workers can open with the limits of each server, database and user."""

from __future__ import annotations

from collections.abc import Iterator

import sqlalchemy as sa

from ...drivers.database import DatabaseDriver
from ...drivers.database.servers.connection_cache import MAX_CONNECTIONS
from ...sessions.internals import count_allowed_connections
from ..findings import Finding
from .deployment import Deployment, SkippedCheck

_SUPERVISOR_CONNECTIONS = 3

# Each query returns the limits by scope. A value that is not positive means no limit.
_POSTGRESQL = """
    SELECT current_setting('max_connections')::int - CASE WHEN rolsuper THEN 0 ELSE
               current_setting('superuser_reserved_connections')::int
               + coalesce(current_setting('reserved_connections', true)::int, 0) END AS server,
           CASE WHEN rolsuper THEN 0 ELSE datconnlimit END AS database,
           CASE WHEN rolsuper THEN 0 ELSE rolconnlimit END AS user
    FROM pg_roles, pg_database WHERE rolname = session_user AND datname = current_database()
"""
_MYSQL = "SELECT @@max_connections AS server, @@max_user_connections AS user"
_QUERIES = {"postgresql": _POSTGRESQL, "mysql": _MYSQL, "mariadb": _MYSQL}


def find_exceeded_limits(deployment: Deployment, *, pool_size: int | None = None) -> Iterator[Finding | SkippedCheck]:
    """Yield a finding for each limit that the workers can exceed. `pool_size` replaces that of the app's engines."""
    counts = [each for each in _count_connections(deployment, pool_size) if each[0].dialect.name in _QUERIES]
    seen = set()
    # The store's engine replaces the app's of the same database and user, because it has a connection timeout.
    for engine in {(_identify(each.url, "user"), each.url.database): each for each, _ in counts}.values():
        where = engine.url.set(query={}).render_as_string()
        if not deployment.reads_data or (limits := _read_limits(engine)) is None:
            yield SkippedCheck(where)
            continue
        for scope, limit in limits.items():
            key = _identify(engine.url, scope)
            total = sum(count for other, count in counts if _identify(other.url, scope) == key)
            if 0 < limit < total and key not in seen:
                seen.add(key)
                problem = f"Workers can open {total} connections, but the {scope} of {where} is limited to {limit}."
                advice = "Use fewer threads or processes, or raise the limit. Leave room for your web processes."
                yield Finding("settings", problem, advice, "--threads")


def _count_connections(deployment: Deployment, pool_size: int | None) -> Iterator[tuple[sa.Engine, int]]:
    """Yield the app's engines and then the stores', with the connections that each `work` command can open."""
    for engine in deployment.state.sessions.engines():
        allowed = pool_size or count_allowed_connections(engine.pool)
        for plan in deployment.plans.values():
            workers = sum(pool.processes * min(pool.threads, allowed or pool.threads) for pool in plan.settings)
            yield engine, workers + 1  # the supervisor runs hooks and schedules
    for bound in deployment.configured:
        if isinstance(bound.driver, DatabaseDriver) and bound.name in deployment.plans:
            pools = deployment.plans[bound.name].settings
            # Each process has one more, on which it waits for jobs.
            workers = sum(pool.processes * (min(pool.threads, MAX_CONNECTIONS) + 1) for pool in pools)
            yield bound.driver.engine, workers + _SUPERVISOR_CONNECTIONS


def _identify(url: sa.URL, scope: str) -> tuple[object, ...]:
    """Return a key that is equal for the URLs that share a limit."""
    return url.host, url.port, scope, {"database": url.database, "user": url.username}.get(scope)


def _read_limits(engine: sa.Engine) -> dict[str, int] | None:
    try:
        with engine.connect() as connection:
            row = connection.exec_driver_sql(_QUERIES[engine.dialect.name]).mappings().one()
            return {scope: int(limit) for scope, limit in row.items()}
    except Exception:  # the app's listeners may raise anything, for example without a tenant
        return None
