from __future__ import annotations

from typing import Any

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import (
    NOW,
    Ack,
    Entry,
    Envelope,
    ErrorRecord,
    Event,
    Fail,
    Release,
    Room,
    Settled,
    Settlement,
)
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.execution.attempt_log import AttemptLog, EndedAttempt, read_attempts
from flask_jobs.execution.executor import AttemptResult
from flask_jobs.execution.outcome import Done
from flask_jobs.registry.options import WorkerDefaults, resolve
from flask_jobs.scoreboard.scoreboard import RING_SIZE, MessageRing


def settlements() -> list[Settlement]:
    """One settlement of each kind."""
    driver = MemoryDriver()
    driver.push([Push(Envelope(new_id(), "mail", "default", "the body")) for _ in range(5)])
    done, skipped, failed, retried, released = (
        driver.pop(["default"], new_id(), Room()).reservations[0] for _ in range(5)
    )
    return [
        Ack(done),
        Ack(skipped, skipped=True),
        Fail(failed, ErrorRecord("ValueError", "x"), failed.counters),
        Release(retried, NOW, retried.counters, Entry(Event.ERROR, 0.0, 1)),
        Release(released, NOW, released.counters, Entry(Event.RELEASED, 0.0, 1)),
    ]


def with_attempt(settlement: Settlement) -> tuple[AttemptResult, Settlement]:
    started_at = settlement.reservation.now + 1.0
    return AttemptResult(Done(), resolve(None, WorkerDefaults()), None, 0.25, started_at=started_at), settlement


class Reader:
    """Accepts messages while `has_room` is true."""

    def __init__(self) -> None:
        self.has_room = True
        self.messages: list[bytes] = []

    def __call__(self, message: bytes) -> bool:
        if self.has_room:
            self.messages.append(message)
        return self.has_room

    def last(self) -> tuple[int, Any]:
        return read_attempts(self.messages[-1])


def test_one_message_reports_the_outcome_of_each_attempt_in_a_chunk() -> None:
    reader, chunk = Reader(), settlements()

    AttemptLog(reader).add(map(with_attempt, chunk), Settled())

    lost, attempts = reader.last()
    first = chunk[0].reservation
    assert (len(reader.messages), lost) == (1, 0)
    assert [attempt.outcome for attempt in attempts] == ["done", "skipped", "failed", "retried", "released"]
    assert [bool(attempt.cause) for attempt in attempts] == [False, False, True, False, False]
    assert attempts[0] == EndedAttempt(
        first.envelope.id, "mail", "default", "done", 1, first.pushed_at, first.now + 1.0, 0.25
    )


def test_stale_settlements_are_not_reported() -> None:
    reader, (first, second, *_) = Reader(), settlements()
    log = AttemptLog(reader)

    log.add(map(with_attempt, [first, second]), Settled(stale=(first,)))
    log.add([with_attempt(first)], Settled(stale=(first,)))

    assert [attempt.id for attempt in reader.last()[1]] == [second.reservation.envelope.id]
    assert len(reader.messages) == 1


def test_dropped_attempts_are_counted_in_the_next_message() -> None:
    reader, (first, second, *_) = Reader(), settlements()
    log = AttemptLog(reader)
    reader.has_room = False
    log.add(map(with_attempt, [first, second]), Settled())
    reader.has_room = True

    for _ in range(2):
        log.add([with_attempt(first)], Settled())

    assert [read_attempts(message)[0] for message in reader.messages] == [2, 0]


def test_the_payload_is_included_only_if_keep_fields_is_set() -> None:
    reader, (first, *_) = Reader(), settlements()

    AttemptLog(reader).add([with_attempt(first)], Settled())
    AttemptLog(reader, keep_fields=True).add([with_attempt(first)], Settled())

    assert [read_attempts(message)[1][0].body for message in reader.messages] == ["", "the body"]


@pytest.mark.parametrize(("sizes", "kept"), [([5, 400_000, 5], [5, 0, 5]), ([60_000] * 5, [0] * 5)])
def test_oversized_payloads_are_dropped_but_their_attempts_are_still_reported(
    sizes: list[int], kept: list[int]
) -> None:
    driver, ring = MemoryDriver(), MessageRing(bytearray(RING_SIZE))
    driver.push([Push(Envelope(new_id(), "mail", "default", "x" * size)) for size in sizes])
    acks = [Ack(driver.pop(["default"], new_id(), Room()).reservations[0]) for _ in sizes]

    AttemptLog(ring.write, keep_fields=True).add(map(with_attempt, acks), driver.settle(acks))

    assert [len(attempt.body) for message in ring.read() for attempt in read_attempts(message)[1]] == kept
