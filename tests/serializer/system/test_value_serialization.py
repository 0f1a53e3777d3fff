from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Envelope
from flask_jobs.errors import UnserializableJob
from flask_jobs.registry.registry import Registry
from flask_jobs.serializer.references import ModelReferences
from flask_jobs.serializer.serializer import Serializer
from flask_jobs.serializer.signing import Signer
from tests.support.values import REFUSED, VALUES, Echo, no_session, same


@pytest.fixture
def serializer() -> Serializer:
    registry = Registry()
    registry.register("echo")(Echo)
    return Serializer(registry, signer=Signer("key"), references=ModelReferences(registry, no_session))


@pytest.mark.parametrize(("label", "make"), VALUES, ids=[label for label, _ in VALUES])
def test_an_argument_round_trips_with_its_value_and_type(
    serializer: Serializer, label: str, make: Callable[[], object]
) -> None:
    name, body = serializer.encode(Echo(make()))

    job: Any = serializer.decode(Envelope(new_id(), name, "default", body))

    assert type(job) is Echo
    assert same(job.value, make())


@pytest.mark.parametrize(("label", "make"), REFUSED, ids=[label for label, _ in REFUSED])
def test_the_error_for_an_unsupported_value_names_the_argument(
    serializer: Serializer, label: str, make: Callable[[], object]
) -> None:
    with pytest.raises(UnserializableJob, match=r"^echo cannot be stored: value"):
        serializer.encode(Echo(make()))


def test_the_payload_carries_a_format_version(serializer: Serializer) -> None:
    _, body = serializer.encode(Echo(1))

    assert body.startswith('{"v":1,"job":"echo","jv":1,')
