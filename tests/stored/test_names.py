"""A program written for an earlier release finds every name, member and parameter that it uses."""

from __future__ import annotations

import enum
import inspect
import runpy
from pathlib import Path

import pytest

from tests.stored.names import Pin, declared_names, find_unpinned, parameters, read_pins, resolve

PINS = read_pins()


def assert_compatible(name: str, pinned: list[str], current: list[str] | None) -> None:
    assert current is not None, f"{name} is no longer callable"
    pinned_names = [each.rstrip("=") for each in pinned]
    kept = [each.rstrip("=") for each in current if each.rstrip("=") in pinned_names]
    assert kept == pinned_names, f"{name} has lost or reordered parameters"
    required = {each for each in current if not each.endswith("=")} - {"args", "kwargs"}
    assert required <= set(pinned), f"{name} has new required parameters"


@pytest.mark.parametrize("pin", PINS, ids=lambda pin: pin.path)
def test_a_pinned_name_keeps_its_members_and_parameters(pin: Pin) -> None:
    value = resolve(pin.path)

    match pin.shape:
        case str(first_path):
            assert value is resolve(first_path)
        case list(pinned):
            assert_compatible(pin.name, pinned, parameters(value))
        case dict(members):
            assert members.keys() - {"()"} <= {name for base in value.__mro__ for name in declared_names(base)}
            for name, pinned in members.items():
                member = value if name == "()" else inspect.getattr_static(value, name, None)
                # The constructor of an enum varies with the version of Python.
                if pinned is not None and not isinstance(member, enum.EnumType):
                    assert_compatible(name, pinned, parameters(member))


def test_the_whole_public_api_is_pinned() -> None:
    assert find_unpinned(PINS) == [], "Make these private, or pin them with `python -m tests.stored.names`."


def test_a_program_that_uses_the_former_import_paths_runs() -> None:
    runpy.run_path(str(Path(__file__).parents[1] / "typing/former_paths.py"))
