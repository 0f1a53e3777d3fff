from __future__ import annotations

import os
from tempfile import TemporaryFile

from flask_jobs.scoreboard.layout import HEADER_SIZE, MAGIC, SECTION_SIZE
from flask_jobs.scoreboard.scoreboard import RING_SIZE, MessageRing, Scoreboard


def test_messages_are_read_once_and_in_order_across_wraparound() -> None:
    ring = MessageRing(bytearray(RING_SIZE))
    sent, received = [], []

    for number in range(400):
        sent.append(bytes([number % 256]) * (2_500 + number))
        assert ring.write(sent[-1])
        if number % 50 == 0:
            received += ring.read()

    assert received + ring.read() == sent
    assert ring.read() == []


def test_full_ring_rejects_writes_until_it_is_read() -> None:
    ring = MessageRing(bytearray(RING_SIZE))

    taken = [ring.write(bytes(100_000)) for _ in range(3)]
    ring.read()

    assert taken == [True, True, False]
    assert ring.write(bytes(100_000))


def test_corrupt_message_is_discarded() -> None:
    memory = bytearray(RING_SIZE)
    ring = MessageRing(memory)
    ring.write(b"first")
    memory[25] ^= 0xFF

    assert ring.read() == []
    assert ring.write(b"second")
    assert ring.read() == [b"second"]


def test_supervisor_reads_messages_written_by_its_worker() -> None:
    supervisor, descriptor = Scoreboard.create(2)
    worker = Scoreboard.open(descriptor, 2)
    os.close(descriptor)

    assert worker.messages is not None
    assert supervisor.messages is not None
    worker.messages.write(b"ended")
    worker.close()

    assert supervisor.messages.read() == [b"ended"]


def test_scoreboard_of_an_older_supervisor_has_no_message_ring() -> None:
    with TemporaryFile() as file:
        file.write(MAGIC + bytes(HEADER_SIZE + SECTION_SIZE - len(MAGIC)))
        file.flush()

        assert Scoreboard.open(file.fileno(), 1).messages is None
