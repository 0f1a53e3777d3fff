"""The workload: a seeded mix of all job types, each recorded in the ledger as it is created."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import cycle

from tests.chaos.app import (
    GUARDS,
    NAP,
    WAITING,
    Atomic,
    Callback,
    Capped,
    Exclusive,
    Labelled,
    Limited,
    Ordered,
    Plain,
    Poison,
    Rejected,
    Resumable,
    Serial,
    Unique,
    jobs,
    waiting_name,
)
from tests.chaos.ledger import Ledger

_LONG, _LONG_FRACTION = 0.2, 0.02
_SHORTEST, _LONGEST = 0.001, 0.03
_KEYS = 20
_BUSY_KEYS = ("busy-0", "busy-1")

# The first timeout ends before the condition is met, and the second never does.
_TIMEOUTS = (NAP / 2, 3600.0)


class Load:
    """Pushes jobs in bursts. Needs an app context."""

    def __init__(
        self,
        ledger: Ledger,
        rng: random.Random,
        *,
        with_poison: bool = True,
        with_rejected: bool = False,
        resumable: bool = False,
        atomic: bool = False,
        waiting: bool = False,
    ) -> None:
        self._ledger = ledger
        self._rng = rng
        self._with_poison = with_poison
        self._with_rejected = with_rejected
        self._resumable = resumable
        self._atomic = atomic
        self._waiting = waiting
        self._guards = cycle(GUARDS)
        self._bursts = 0
        self.created = 0

    def push(self) -> None:
        """Push a burst of about seventy jobs."""
        plain = [self.plain() for _ in range(20)]
        jobs.dispatch_many(plain)
        for _ in range(3):
            jobs.dispatch(self.plain(), delay=self._rng.uniform(0.1, 1.5))
            jobs.dispatch(Limited(self._register("limited"), self._seconds()))
            jobs.dispatch(Exclusive(self._register("exclusive", key=(key := self._key())), key))
            jobs.dispatch(Ordered(self._register("ordered", key=(key := self._key())), key))
            self._unique()
            if self._resumable:
                jobs.dispatch(Resumable(self._register("resumable"), self._seconds()))
            if self._atomic:
                jobs.dispatch(Atomic(self._register("atomic"), self._seconds()))
        if self._with_rejected:
            jobs.dispatch(Rejected(self._register("ordered", key=(key := self._key())), key))
        if self._waiting:
            self._wait(next(self._guards))
            self._wait(next(self._guards))
            self._chain_with_wait()
        self._contend()
        self._chain()
        self._batch(poisoned=False)
        if self._with_poison and self._bursts % 10 == 0:
            jobs.dispatch(self._poison())
        if self._with_poison and self._bursts % 20 == 5:
            self._batch(poisoned=True)
        self._bursts += 1

    def _register(self, kind: str, **fields: object) -> str:
        label = f"{kind}-{self.created}"
        self.created += 1
        self._ledger.record_event("made", label=label, kind=kind, **fields)
        return label

    def _seconds(self) -> float:
        is_long = self._rng.random() < _LONG_FRACTION
        return _LONG if is_long else self._rng.uniform(_SHORTEST, _LONGEST)

    def _key(self) -> str:
        return f"key-{self._rng.randrange(_KEYS)}"

    def plain(self, **fields: object) -> Labelled:
        """Create a plain job and record it in the ledger."""
        return Plain(self._register("plain", **fields), self._seconds())

    def _poison(self, **fields: object) -> Poison:
        attempts = self._rng.choice([2, 3])
        return Poison(self._register("poison", attempts=attempts, **fields), attempts)

    def _contend(self) -> None:
        """Push more jobs with one key than its locks admit. The delayed ones compete with the heads of the lines."""
        key = self._rng.choice(_BUSY_KEYS)
        for kind, job, amount in (("capped", Capped, 6), ("serial", Serial, 10)):
            jobs.dispatch_many([job(self._register(kind, key=key), key) for _ in range(amount)])
            jobs.dispatch(job(self._register(kind, key=key), key), delay=self._rng.uniform(0.1, 1.5))

    def _wait(self, guard: str) -> None:
        """Push three waiting jobs with one key. The last expires unless it starts soon."""
        is_atomic = self._atomic and self._rng.random() < 0.5
        key = f"{waiting_name(guard, is_atomic=is_atomic)}-{self._rng.randrange(_KEYS if guard == 'ordered' else 2)}"
        for expires in (None, None, self._rng.uniform(0.01, 2 * NAP)):
            timeout = self._rng.choice(_TIMEOUTS)
            if jobs.dispatch(WAITING[guard, is_atomic](f"waiting-{self.created}", key, timeout), expires=expires):
                self._register("waiting", guard=guard, is_atomic=is_atomic, key=key, timeout=timeout, expires=expires)

    def _chain_with_wait(self) -> None:
        name, timeout = f"chain-{self.created}", self._rng.choice(_TIMEOUTS)
        is_atomic = self._atomic and self._rng.random() < 0.5
        first = self.plain(chain=name, link=0)
        label = self._register("waiting", guard="none", is_atomic=is_atomic, timeout=timeout, chain=name, link=1)
        jobs.chain([first, WAITING["none", is_atomic](label, "", timeout), self.plain(chain=name, link=2)])

    def _unique(self) -> None:
        key, label = self._key(), f"unique-{self.created}"
        if jobs.dispatch(Unique(label, key)):
            self._register("unique", key=key)

    def _chain(self) -> None:
        name = f"chain-{self.created}"
        jobs.chain([self.plain(chain=name, link=number) for number in range(3)])

    def _batch(self, *, poisoned: bool) -> None:
        name = f"batch-{self.created}"
        key = self._rng.choice(_BUSY_KEYS)
        members: Sequence[Labelled] = [
            *(self.plain(batch=name) for _ in range(3)),
            Capped(self._register("capped", key=key, batch=name), key),
            Serial(self._register("serial", key=key, batch=name), key),
        ]
        if poisoned:
            members = [*members, self._poison(batch=name)]
        roles = ("catch", "finally_") if poisoned else ("then", "finally_")
        callbacks = {role: Callback(self._register("callback", of=name, role=role)) for role in roles}
        jobs.batch(members, allow_failures=True, **callbacks)
