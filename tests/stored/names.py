"""The names that programs may use, with their members and parameters.

`python -m tests.stored.names > tests/stored/names.jsonl` keeps those of a release. Do not commit new
members of `DatabaseDriver` or of the contract classes unless they are documented.
"""

from __future__ import annotations

import importlib
import inspect
import json
from types import ModuleType
from typing import Any

from werkzeug.local import LocalProxy

WHOLE = (
    "",
    "errors",
    "driver",
    "operator_capabilities",
    "envelope",
    "pushes",
    "stored",
    "store",
    "turns",
    "testing",
    "testing.contract",
)
PARTS = {
    "control": ["JobContext"],
    "config": ["ConnectionSettings"],
    "clock": ["now", "monotonic"],
    "history": ["load", "dump", "extended"],
    "validation": ["queue_name"],
    "drivers": ["Surroundings", "DriverFactory"],
    "drivers.transitions": ["RECLAIMED_AT_ONCE", "in_turn", "taken_in"],
    "drivers.database": ["DatabaseDriver", "metadata", "create_sql", "open_engine", "engine_beside"],
    "drivers.database.schema": ["metadata", "VERSION", "found_version"],
    "cli": ["jobs_cli"],
    "pytest_plugin": ["jobs_fake"],
}


def public_names() -> dict[str, Any]:
    """Module by module: each public name with its members, and of what can be called the parameters."""
    found = {}
    for name in (*WHOLE, *PARTS):
        module = importlib.import_module(f"flask_jobs.{name}".rstrip("."))
        names = PARTS.get(name) or getattr(module, "__all__", None) or _defined(module)
        found[module.__name__] = {each: _described(getattr(module, each)) for each in sorted(names)}
    return found


def _defined(module: ModuleType) -> list[str]:
    return [
        name
        for name, value in vars(module).items()
        if getattr(value, "__module__", "flask_jobs").startswith(("flask_jobs", "types"))
        and not name.startswith("_")
        and name not in ("annotations", "TYPE_CHECKING")
        and not inspect.ismodule(value)
    ]


def _described(value: Any) -> Any:
    if type(value) is LocalProxy:  # there is nothing behind it outside a job
        return None
    if not isinstance(value, type):
        return _parameters(value)
    members = {
        name: _parameters(member)
        for name, member in inspect.getmembers_static(value)
        if not name.startswith(("_", "test_")) and name not in dir(Exception)
    }
    return {"()": _parameters(value), **members}


def _parameters(value: Any) -> list[str] | None:
    """The names of the parameters, with `=` where one may be left out; None for what is not called."""
    function = getattr(value, "__func__", value)
    if not callable(function):
        return None
    try:
        parameters = inspect.signature(function).parameters.values()
    except (ValueError, TypeError):
        return None
    return [f"{each.name}{'' if each.default is each.empty else '='}" for each in parameters]


if __name__ == "__main__":
    for module, names in public_names().items():
        for name, members in names.items():
            print(json.dumps([module, name, members]))
