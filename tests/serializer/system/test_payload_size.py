from __future__ import annotations

from hashlib import sha256
from random import Random
from typing import Any

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Envelope
from flask_jobs.errors import UnserializableJob
from flask_jobs.registry.registry import Registry
from flask_jobs.serializer.references import ModelReferences
from flask_jobs.serializer.serializer import Serializer
from flask_jobs.serializer.signing import Signer
from tests.support.values import Echo, no_session


@pytest.fixture
def serializer() -> Serializer:
    registry = Registry()
    registry.register("echo")(Echo)
    return Serializer(
        registry, signer=Signer("key"), references=ModelReferences(registry, no_session), max_payload=1_000_000
    )


def letters(size: int) -> str:
    return Random(size).randbytes(size // 2).hex()


@pytest.mark.parametrize("size", [60_000, 70_000, 999_000])
def test_a_payload_below_the_limit_round_trips(serializer: Serializer, size: int) -> None:
    name, body = serializer.encode(Echo(letters(size)))

    job: Any = serializer.decode(Envelope(new_id(), name, "default", body))

    assert sha256(job.value.encode()).digest() == sha256(letters(size).encode()).digest()


def test_a_payload_above_the_limit_is_rejected_with_its_size_and_the_limit(serializer: Serializer) -> None:
    with pytest.raises(UnserializableJob, match=r"echo takes 1100\d\d\d bytes, and JOBS_MAX_PAYLOAD allows 1000000 "):
        serializer.encode(Echo(letters(1_100_000)))
