"""The reference for generated programs: one run in memory, without the library, in which waits block.

Time passes in whole hours. In each, the job runs until it has to wait, and then that hour's changes happen.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import lru_cache, partial
from math import ceil
from types import SimpleNamespace

HOUR = 3600


def hours(number):
    """Return a duration that ends shortly before the hour, so that the job is certainly due by then."""
    return number * HOUR - 600


BACK_OFF = hours(2)


class Refused(Exception):
    """A service has refused the call with this number."""

    def __init__(self, *, number):
        super().__init__("refused")
        self.number = number


class Deleted(BaseException):
    """The job has deleted itself."""


@lru_cache
def load_handler(source):
    names = {"hours": hours, "BACK_OFF": BACK_OFF, "Refused": Refused}
    exec(source, names)
    return names["handle"]


class Shop:
    """What a program acts on. `calls` lists the effects that no rollback undoes. Subclasses store the others."""

    def __init__(self, program):
        self.program = program
        self.hour = 0
        self.is_deployed = False
        self.calls = []
        self._counts = Counter()

    def run(self, job, order):
        """Run the program from the top. A deploy changes all its line numbers."""
        load_handler("\n" * self.is_deployed + self.program.source)(job, self, order)

    def stamp(self, label):
        return f"{self.hour}h {label}"

    def call(self, label, refusals=0):
        """Write a row, and call a service that refuses its first calls."""
        self.write(label)
        self.calls.append(self.stamp(label))
        self._counts[label] += 1
        if self._counts[label] <= refusals:
            raise Refused(number=self._counts[label])

    def pack(self, item):
        item.is_packed = True
        self.write(f"pack {item.id}")

    def make_changes(self):
        for change in self.program.changes_at(self.hour):
            self.calls.append(self.stamp(change))
            match change:
                case "pay":
                    self.order.is_paid = True
                case "cancel":
                    self.order.is_cancelled = True
                case "add_item":
                    self.add_item(3)
                case "deploy":
                    self.is_deployed = True
        self.commit()


class MemoryShop(Shop):
    def __init__(self, program):
        super().__init__(program)
        self.order = SimpleNamespace(is_paid=False, is_cancelled=False, is_invoiced=False)
        self._items, self._pending = [], []
        self._committed = {"row": [], "mail": []}
        self.add_item(1)
        self.add_item(2)

    def items(self):
        return list(self._items)

    def until_accepted(self, call):
        while True:
            with suppress(Refused):
                return call()

    def add_item(self, key):
        self._items.append(SimpleNamespace(id=key, is_packed=False))

    def write(self, label):
        self._pending.append(("row", self.stamp(label)))

    def mail(self, label):
        self._pending.append(("mail", self.stamp(label)))

    def commit(self):
        for kind, label in self._pending:
            self._committed[kind].append(label)
        self._pending.clear()

    def roll_back(self):
        self._pending.clear()

    def read_effects(self):
        return list_effects(self.calls, self._committed["row"], self._committed["mail"])


def list_effects(calls, rows, mails):
    kinds = {"called": calls, "wrote": rows, "mailed": sorted(mails)}
    return [f"{kind}: {label}" for kind, labels in kinds.items() for label in labels]


class BlockingJob:
    """Stands in for `current_job`. `wakes` has the hours at which the job begins or a wait ends."""

    def __init__(self, shop):
        self.wakes = {0}
        self._shop = shop

    def step(self, name, function, *args, **kwargs):
        self._shop.commit()
        value = self._try(partial(function, *args, **kwargs))
        self._shop.commit()
        return value

    def wait(self, name, duration):
        self.wait_until(name, lambda: False, timeout=duration)

    def wait_until(self, name, check, *, timeout):
        shop = self._shop
        deadline = shop.hour + ceil(timeout / HOUR)
        shop.commit()
        while not (value := self._try(check)):
            shop.roll_back()
            if shop.hour == deadline:
                break
            shop.make_changes()
            shop.hour += 1
        shop.commit()
        self.wakes.add(shop.hour)
        return value or None

    def cursor(self, name, *, start):
        def commit(value):
            cursor.value = value
            self._shop.commit()

        cursor = SimpleNamespace(value=start, commit=commit)
        return cursor

    def delete(self):
        raise Deleted

    def _try(self, function):
        try:
            return function()
        except Refused:
            self._shop.roll_back()
            self.wakes.add(self._shop.hour)  # an error also ends a wait
            raise


def run_blocking(program):
    """Return the program's effects, and the hours at which it has to be woken."""
    shop = MemoryShop(program)
    job = BlockingJob(shop)
    with suppress(Deleted):
        shop.run(job, shop.order)
    shop.make_changes()
    return shop.read_effects(), job.wakes
