"""Prevents Alembic's autogenerate from dropping the job tables, which the application's models do not define.

Alembic 1.18 and newer loads this module automatically, via the entry point `alembic.plugins`. For older releases the
library calls `exclude_tables_from_autogenerate`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from functools import cache
from types import ModuleType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from alembic.autogenerate.api import AutogenContext
    from alembic.operations.ops import UpgradeOps
    from alembic.runtime.plugins import Plugin

PREFIX = "flask_jobs"
"""The prefix of all the library's table names."""


class _PluginModule(ModuleType):
    """Alembic 1.18.0 to 1.20.0 expect the entry point to be an iterable of modules; later releases expect a module."""

    def __iter__(self) -> Iterator[ModuleType]:
        yield self


sys.modules[__name__].__class__ = _PluginModule


def setup(plugin: Plugin) -> None:
    """Register the comparators. Alembic 1.18 and newer calls this on import."""
    from alembic.util import DispatchPriority

    # The comparator returns None, because a return value is only needed to skip later comparators.
    plugin.add_autogenerate_comparator(_exclude_job_tables, "schema", priority=DispatchPriority.FIRST)  # type: ignore[arg-type]
    # Run it again after the comparison, in case the table filter could not be installed.
    plugin.add_autogenerate_comparator(_exclude_job_tables, "schema", priority=DispatchPriority.LAST)  # type: ignore[arg-type]


def exclude_tables_from_autogenerate() -> None:
    """Prevent Alembic from dropping the job tables. Does nothing unless Alembic is already imported."""
    if "alembic" in sys.modules:
        _register()


@cache
def _register() -> None:
    from alembic.autogenerate import comparators

    comparators.dispatch_for("schema")(_exclude_job_tables)


def _exclude_job_tables(context: AutogenContext, operations: UpgradeOps, schemas: Iterable[str | None]) -> None:
    """Remove the job tables from the comparison, unless the application's own metadata describes them."""
    described = {table.name for table in context.sorted_tables}

    def is_excluded(table: str | None) -> bool:
        return table is not None and table.startswith(PREFIX) and table not in described

    # Alembic 1.18 and newer compares tables after this call; older releases do so before it. `_object_filters` is
    # private, so if it is missing, only the operations generated so far are filtered.
    filters = getattr(context, "_object_filters", [])
    filters.append(lambda _, name, kind, *__: kind != "table" or not is_excluded(name))
    operations.ops[:] = [each for each in operations.ops if not is_excluded(getattr(each, "table_name", None))]
