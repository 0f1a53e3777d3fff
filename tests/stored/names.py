"""Pins the public API in `names.jsonl`. `python -m tests.stored.names` appends whatever is not pinned yet.

Each line is `[module, name, shape]`. The shape is one of:

- for a class, its members and their parameters, with the constructor under `()`. A later line can add members;
- for a function, its parameters, with `=` after those that have a default;
- for a second path to the same class or function, the first path;
- for any other value, null.
"""

from __future__ import annotations

import ast
import enum
import importlib
import inspect
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, TypeVar

FILE = Path(__file__).with_name("names.jsonl")

PUBLIC_MODULES = (
    "",
    "errors",
    "driver",
    "driver.envelope",
    "driver.locks",
    "driver.notes",
    "driver.operator_capabilities",
    "driver.pushes",
    "driver.rate_limits",
    "driver.stored",
    "testing",
    "testing.contract",
    # Former import paths.
    "envelope",
    "operator_capabilities",
    "pushes",
    "store",
    "stored",
    "turns",
)
PUBLIC_NAMES = {
    "cli": ["jobs_cli"],
    "clock": ["now", "monotonic"],
    "config": ["ConnectionSettings"],
    "control": ["JobContext"],
    "driver.history": ["load", "dump", "extended"],
    "driver.validation": ["queue_name"],
    "drivers": ["Surroundings", "DriverFactory"],
    "drivers.database": ["DatabaseDriver", "metadata", "create_sql", "open_engine", "engine_beside"],
    "drivers.database.schema": ["metadata", "VERSION", "found_version"],
    "drivers.transitions": ["RECLAIMED_AT_ONCE", "in_turn", "taken_in"],
    "pytest_plugin": ["jobs_fake"],
    # Former import paths.
    "history": ["load", "dump", "extended"],
    "operator_capabilities": ["PORTION"],
    "validation": ["queue_name"],
}

# What the API reference shows of `Contract`, and the other fixtures, traits and helpers that a driver's tests use.
CONTRACT_MEMBERS = {
    *("advance", "answers_repeats", "delay", "driver", "lease", "refuses", "remember_ids", "second"),
    *("app_engine", "hold", "other", "store", "window"),
    *("batches", "called_back", "capability", "chains", "counts", "keys", "limit", "stored"),
    *("shares_app_transaction", "wait_for_a_window"),
}

# The API reference hides these constructors, because only the library calls them.
PRIVATE_CONSTRUCTORS = {"Cursor", "JobInfo"}


class Pin(NamedTuple):
    """One line of `names.jsonl`."""

    module: str
    name: str
    shape: Any

    @property
    def path(self) -> str:
        return f"{self.module}.{self.name}"


def read_pins() -> list[Pin]:
    return [Pin(*json.loads(line)) for line in FILE.read_text().splitlines()]


def resolve(path: str) -> Any:
    module, _, name = path.rpartition(".")
    return getattr(importlib.import_module(module), name)


def find_unpinned(pins: Sequence[Pin]) -> list[Pin]:
    """Return the lines to append so that every public name, member and parameter is pinned."""
    public = {(module, name): resolve(f"{module}.{name}") for module, name in _public_names()}
    classes = {value for value in public.values() if _is_class(value)}
    known, added = [(pin, resolve(pin.path)) for pin in pins], []
    for (module, name), value in public.items():
        same = [pin for pin, pinned in known if pinned is value]
        for pin in _missing_pins(Pin(module, name, _shape(value, classes)), same):
            known.append((pin, value))
            added.append(pin)
    return added


def parameters(value: Any) -> list[str] | None:
    """Return the parameter names, with `=` after the optional ones, or None if the value has no signature."""
    try:
        signature = inspect.signature(getattr(value, "__func__", value))
    except (ValueError, TypeError):
        return None
    public = [each for each in signature.parameters.values() if not each.name.startswith("_")]
    return [f"{each.name}{'' if each.default is each.empty else '='}" for each in public]


def declared_names(cls: type) -> set[str]:
    """Return the names in the body of a class, including attributes that are only annotated."""
    return {*vars(cls), *inspect.get_annotations(cls)}


def is_documented(cls: type, member: str) -> bool:
    """Whether a member without a leading underscore is public. Two kinds of class have many that are not."""
    if cls.__module__.startswith("flask_jobs.testing.contract"):
        return member in CONTRACT_MEMBERS
    if cls.__name__ == "DatabaseDriver":
        interface = [base for base in cls.__mro__ if base.__module__.split(".")[:2] == ["flask_jobs", "driver"]]
        return any(member in declared_names(base) for base in interface)
    return True


def _missing_pins(current: Pin, same: Sequence[Pin]) -> Iterator[Pin]:
    """Compare a name with the existing pins of the same object, under any path."""
    is_pinned = any(pin.path == current.path for pin in same)
    if current.shape is None or not same:
        if not is_pinned:
            yield current
        return
    first, shapes = same[0], [pin.shape for pin in same if not isinstance(pin.shape, str)]
    if not is_pinned:
        yield current._replace(shape=first.path)
    if isinstance(current.shape, dict):
        pinned = [member for shape in shapes for member in shape.items()]
        if members := dict(member for member in current.shape.items() if member not in pinned):
            yield first._replace(shape=members)
    elif current.shape not in shapes:
        yield first._replace(shape=current.shape)


def _public_names() -> Iterator[tuple[str, str]]:
    for path in dict.fromkeys([*PUBLIC_MODULES, *PUBLIC_NAMES]):
        module = importlib.import_module(f"flask_jobs.{path}".rstrip("."))
        names = {*PUBLIC_NAMES.get(path, ()), *(_exports(module) if path in PUBLIC_MODULES else ())}
        yield from ((module.__name__, name) for name in sorted(names))


def _exports(module: ModuleType) -> list[str]:
    """Return `__all__`, or else what the module defines or re-exports.

    This reads the source, because a constant or type alias does not record which module defined it.
    """
    if hasattr(module, "__all__"):
        return list(module.__all__)
    names = [name for node in ast.parse(inspect.getsource(module)).body for name in _names_bound(node, module)]
    return [name for name in names if not name.startswith("_") and not isinstance(getattr(module, name), TypeVar)]


def _names_bound(node: ast.stmt, module: ModuleType) -> list[str]:
    match node:
        case ast.ClassDef(name=name) | ast.FunctionDef(name=name):
            return [name]
        case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
            return [each.id for each in ast.walk(target) if isinstance(each, ast.Name)]
        case ast.ImportFrom(module=str(source), names=[ast.alias(name="*")], level=level):
            return _exports(importlib.import_module("." * level + source, module.__package__))
        case ast.ImportFrom(module=str(source), names=names, level=1) if hasattr(module, "__path__"):
            is_public = f"{module.__name__}.{source}".removeprefix("flask_jobs.") in PUBLIC_MODULES
            return [] if is_public else [each.asname or each.name for each in names]
    return []


def _is_class(value: Any) -> bool:
    return issubclass(type(value), type)  # isinstance() would dereference `current_job`


def _shape(value: Any, public_classes: set[type]) -> Any:
    if not _is_class(value):
        return parameters(value) if type(value) is FunctionType else None
    # Members that come from another public class are pinned there, and those of the standard library vary with Python.
    bases = [base for base in value.__mro__[1:] if base in public_classes]
    owners = [
        owner
        for owner in value.__mro__
        if owner.__module__.startswith("flask_jobs") and not any(owner in base.__mro__ for base in bases)
    ]
    names = {name for owner in owners for name in declared_names(owner) if not name.startswith("_")}
    members = {
        name: parameters(inspect.getattr_static(value, name, None))
        for name in sorted(names)
        if is_documented(value, name)
    }
    if issubclass(value, enum.Enum) or value.__name__ in PRIVATE_CONSTRUCTORS:
        return members
    return {"()": parameters(value), **members}


if __name__ == "__main__":
    lines = [f"{json.dumps(pin)}\n" for pin in find_unpinned(read_pins())]
    with FILE.open("a") as file:
        file.writelines(lines)
    print(f"Added {len(lines)} lines to {FILE.name}.")
