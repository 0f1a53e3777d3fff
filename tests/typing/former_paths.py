"""A driver's code as written for 0.1.0 and 0.2.0. It is type-checked, and `tests/stored/test_names.py` runs it."""

from typing import assert_type

from flask_jobs import driver, history
from flask_jobs.envelope import Entry, Envelope, Event

# No release has exported this name to strict type checkers, but it works at run time.
from flask_jobs.operator_capabilities import PORTION, Promotable  # type: ignore[attr-defined, unused-ignore]
from flask_jobs.pushes import Note, Package, Push, pushes_in
from flask_jobs.store import Store
from flask_jobs.stored import Sizes
from flask_jobs.turns import Quota
from flask_jobs.validation import queue_name


def use_drivers(promotable: Promotable, locks: driver.KeepsLocks, notes: driver.KeepsNotes, note: Note) -> None:
    """Values from the former paths have the types that the driver interface expects."""
    assert_type(promotable.size("default"), Sizes)
    assert_type(locks.store, Store)
    promotable.push([push])
    notes.write_notes([note])


push = Push(Envelope("0190", "demo", assert_type(queue_name("default"), str), "{}.signature"))
package: Package = push
entries = history.extended((), Entry(Event.RELEASED, 0.0, 1, "rate limited"))

assert list(pushes_in(package)) == [push]
assert assert_type(history.load(history.dump(entries)), tuple[Entry, ...]) == entries
assert assert_type(Quota("emails", 10, 60.0, 1).key, str) == "emails"
assert PORTION == driver.PORTION
