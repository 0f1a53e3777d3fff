"""Lets a test's condition compare a job's rows with its own.

A condition gets rows from a separate session, because the test's instances may be stale or have unsaved changes. Models
compare by identity, so `job.order == order` would always be false. SQLAlchemy has no hook for equality, and a proxy
would not cover related rows, so the models' methods are replaced while the condition runs.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise

import sqlalchemy as sa
from sqlalchemy.orm import Mapper, Session
from sqlalchemy.orm.attributes import instance_state


@contextmanager
def comparing_by_key(session: Session, test_rows: Iterable[object]) -> Iterator[None]:
    """Make the session's instances equal to others of the same row. Different rows compare as they otherwise do."""
    twins = {_key_of(row): row for row in test_rows}

    def hash_like_twin(row: object) -> int:
        state = instance_state(row)
        return object.__hash__(twins.get(state.key, row) if state.key and state.session is session else row)

    registries = {instance_state(row).mapper.registry for row in session}
    with ExitStack() as stack:
        for cls in [mapper.class_ for registry in registries for mapper in registry.mappers]:
            stack.enter_context(_replacing(cls, "__eq__", _wrap_equality(cls.__eq__)))
            if inspect.getattr_static(cls, "__hash__") is object.__hash__:
                stack.enter_context(_replacing(cls, "__hash__", hash_like_twin))
        yield


def find_named_rows(condition: Callable[..., object]) -> dict[str, object]:
    """Return the rows that a function refers to, by the names of their variables."""
    with suppress(TypeError, ValueError):  # it is another kind of callable, or a variable is unassigned
        found = inspect.getclosurevars(condition)
        return {name: value for name, value in {**found.globals, **found.nonlocals}.items() if _is_row(value)}
    return {}


def seems_to_compare_identity(condition: Callable[..., object]) -> bool:
    """Whether the function has an expression like `job.order is order`, which no method can make true."""
    names = list(find_named_rows(condition))
    instructions = dis.get_instructions(condition) if names else ()
    return any(
        operator.opname == "IS_OP" and operand.opname in ("LOAD_DEREF", "LOAD_GLOBAL") and operand.argval in names
        for operand, operator in pairwise(instructions)
    )


def _is_row(value: object) -> bool:
    return isinstance(sa.inspect(type(value), raiseerr=False), Mapper)


def _key_of(row: object) -> object:
    """Return the identity key, also of an instance that only has its key set, or None."""
    state = instance_state(row)
    key = state.key or state.mapper.identity_key_from_instance(row)
    return None if all(part is None for part in key[1]) else key


def _wrap_equality(original: Callable[..., object]) -> Callable[..., object]:
    def is_equal(row: object, other: object) -> object:
        is_same_row = _is_row(other) and (key := _key_of(row)) is not None and key == _key_of(other)
        return is_same_row or original(row, other)

    return is_equal


@contextmanager
def _replacing(cls: type, name: str, method: object) -> Iterator[None]:
    original = vars(cls).get(name)
    type.__setattr__(cls, name, method)  # the model's metaclass would reconfigure its mapper
    try:
        yield
    finally:
        if original is None:
            type.__delattr__(cls, name)
        else:
            type.__setattr__(cls, name, original)
