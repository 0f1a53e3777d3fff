from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any

import pytest

from flask_jobs.driver.envelope import Envelope
from flask_jobs.errors import (
    InvalidArgument,
    MalformedEnvelope,
    NewerVersion,
    NotRegistered,
    UnknownJob,
    UnrebuildableJob,
    UnserializableJob,
)
from flask_jobs.job import Job
from flask_jobs.registry.options import JobOptions, override
from flask_jobs.registry.registry import Registry
from flask_jobs.serializer.metadata import display_name, options_of
from flask_jobs.serializer.references import ModelReferences
from flask_jobs.serializer.serializer import Serializer
from flask_jobs.serializer.signing import Signer
from tests.support.values import Echo, no_session

EnvelopeFactory = Callable[[Job], Envelope]
RoundTrip = Callable[[Job], Any]


class Money:
    def __init__(self, amount: Decimal, currency: str) -> None:
        self.amount = amount
        self.currency = currency

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Money) and vars(self) == vars(other)

    __hash__ = None  # type: ignore[assignment]


class Cents(Money):
    pass


def signed(signer: Signer, **changes: object) -> Envelope:
    payload = {"v": 1, "job": "echo", "jv": 1, "fields": {"value": 1}, "meta": {}} | changes
    return Envelope("id", "echo", "default", signer.sign(json.dumps(payload)))


def test_constructor_is_not_called_again_on_deserialization(registry: Registry, round_trip: RoundTrip) -> None:
    constructed = []

    @registry.register("once")
    class Once(Job):
        def __init__(self) -> None:
            constructed.append(self)
            self.value = 1

    assert round_trip(Once()).value == 1
    assert len(constructed) == 1


def test_instance_attributes_are_stored_but_class_attributes_are_not(
    registry: Registry, serializer: Serializer, envelope_of: EnvelopeFactory
) -> None:
    @registry.register("mail")
    class Mail(Job):
        timeout = 5
        subject = "old"

    job = Mail()
    job.queue = "slow"
    envelope = envelope_of(job)
    Mail.subject = "new"

    rebuilt: Any = serializer.decode(envelope)

    assert (rebuilt.subject, rebuilt.queue, rebuilt.timeout) == ("new", "slow", 5)
    assert '"fields":{"queue":"slow"}' in envelope.body


def test_frozen_slotted_dataclass_job_round_trips(registry: Registry, round_trip: RoundTrip) -> None:
    @registry.register("frozen")
    @dataclass(frozen=True, slots=True)
    class Frozen(Job):
        number: int
        names: list[str] = field(default_factory=list)

    job = round_trip(Frozen(1, ["a"]))

    assert job == Frozen(1, ["a"])
    assert not hasattr(job, "__dict__")


def test_private_slots_round_trip(registry: Registry, round_trip: RoundTrip) -> None:
    @registry.register("private")
    class Private(Job):
        __slots__ = ("__secret", "unset")

        def __init__(self) -> None:
            self.__secret = 7

        @property
        def secret(self) -> int:
            return self.__secret

    assert round_trip(Private()).secret == 7


def test_a_stored_field_is_restored_even_if_the_class_no_longer_declares_it(
    registry: Registry, serializer: Serializer, signer: Signer
) -> None:
    registry.register("echo")(Echo)

    job: Any = serializer.decode(signed(signer, fields={"value": 1, "old": 2}))

    assert (job.value, job.old) == (1, 2)


def test_a_job_cannot_be_rebuilt_if_its_class_has_no_slot_for_a_stored_field(
    registry: Registry, serializer: Serializer, signer: Signer
) -> None:
    @registry.register("echo")
    @dataclass(slots=True)
    class Slotted(Job):
        value: int

    with pytest.raises(UnrebuildableJob, match="Slotted cannot take the stored field 'old'"):
        serializer.decode(signed(signer, fields={"value": 1, "old": 2}))


def test_new_dataclass_field_gets_its_default_or_raises_without_one(
    registry: Registry, serializer: Serializer, signer: Signer
) -> None:
    @registry.register("echo")
    @dataclass(slots=True)
    class Grown(Job):
        value: int
        names: list[str] = field(default_factory=list)
        size: int = 3

    assert serializer.decode(signed(signer)) == Grown(1, [], 3)
    with pytest.raises(UnrebuildableJob, match="Grown needs the field 'value', which was not stored"):
        serializer.decode(signed(signer, fields={}))


def test_task_round_trips_with_its_arguments(registry: Registry, round_trip: RoundTrip) -> None:
    calls = []

    @registry.task("add", max_attempts=1)
    def add(one: int, /, *more: int, scale: int = 1, **named: int) -> None:
        calls.append((one, more, scale, named))

    job = round_trip(add(1, 2, 3, scale=4, five=5))
    job.handle()

    assert calls == [(1, (2, 3), 4, {"five": 5})]
    assert job.max_attempts == 1


@pytest.mark.parametrize(
    ("fields", "message"),
    [({}, "needs the argument 'value'"), ({"value": 1, "dry_run": True}, "has no parameter 'dry_run'")],
)
def test_task_with_changed_parameters_is_unrebuildable(
    registry: Registry, serializer: Serializer, signer: Signer, fields: object, message: str
) -> None:
    @registry.task("echo")
    def echo(value: int, more: int = 1) -> None:
        pass

    with pytest.raises(UnrebuildableJob, match=message):
        serializer.decode(signed(signer, fields=fields))


def test_unregistered_job_is_rejected_with_a_hint(serializer: Serializer) -> None:
    class SendInvoice(Job):
        pass

    with pytest.raises(NotRegistered, match=r'Add @jobs.register\("send-invoice"\) above it'):
        serializer.encode(SendInvoice())


@pytest.mark.parametrize("make", [lambda task: task, lambda task: Echo, lambda task: 7, lambda task: None])
def test_only_a_job_can_be_encoded(registry: Registry, serializer: Serializer, make: Callable[[Any], Any]) -> None:
    @registry.task("plain")
    def plain() -> None:
        pass

    with pytest.raises(InvalidArgument):
        serializer.encode(make(plain))


# Codecs


def test_value_with_a_codec_round_trips(registry: Registry, round_trip: RoundTrip) -> None:
    registry.register("echo")(Echo)
    registry.codec(Money, "money", lambda m: (m.amount, m.currency), lambda parts: Money(*parts))

    assert round_trip(Echo([Money(Decimal("1.10"), "EUR")])).value == [Money(Decimal("1.10"), "EUR")]


def test_codec_may_return_a_value_that_needs_another_codec(registry: Registry, round_trip: RoundTrip) -> None:
    registry.register("echo")(Echo)
    registry.codec(Money, "money", lambda m: [m.amount, m.currency], lambda parts: Money(*parts))
    registry.codec(Cents, "cents", lambda c: Money(c.amount, c.currency), lambda m: Cents(m.amount, m.currency))

    assert type(round_trip(Echo(Cents(Decimal(1), "EUR"))).value) is Cents


def test_codec_does_not_apply_to_subclasses(registry: Registry, serializer: Serializer) -> None:
    registry.register("echo")(Echo)
    registry.codec(Money, "money", lambda m: [m.amount, m.currency], lambda parts: Money(*parts))

    with pytest.raises(UnserializableJob, match=r"value is of type Cents, which cannot be stored"):
        serializer.encode(Echo(Cents(Decimal(1), "EUR")))


@pytest.mark.parametrize(
    ("encode", "message"),
    [
        (lambda m: m.nothing, "value is of type Money, and its codec 'money' raised"),
        (lambda m: [1j], r"value→money\[0\] is of type complex"),
        (lambda m: m, "is nested deeper than 32 levels, or contains itself"),
    ],
)
def test_codec_that_fails_to_encode_raises_unserializable_job(
    registry: Registry, serializer: Serializer, encode: Callable[[Any], object], message: str
) -> None:
    registry.register("echo")(Echo)
    registry.codec(Money, "money", encode, Money)  # type: ignore[arg-type]

    with pytest.raises(UnserializableJob, match=message):
        serializer.encode(Echo(Money(Decimal(1), "EUR")))


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("money", r"value\[0\] cannot be decoded: the codec 'money' raised an error in decode"),
        ("lost", "needs the codec 'lost'"),
    ],
)
def test_failing_or_missing_codec_raises_unrebuildable_job(
    registry: Registry, serializer: Serializer, signer: Signer, name: str, message: str
) -> None:
    registry.register("echo")(Echo)
    registry.codec(Money, "money", lambda m: 1, lambda plain: plain.nothing)

    with pytest.raises(UnrebuildableJob, match=message) as excinfo:
        serializer.decode(signed(signer, fields={"value": [{"$codec": [name, 1]}]}))

    assert isinstance(excinfo.value.__cause__, AttributeError if name == "money" else type(None))


# Versions and names


@pytest.fixture
def invoice(registry: Registry) -> type[Job]:
    @registry.register("echo", aliases=["old-echo"])
    class Invoice(Job):
        version = 3

    return Invoice


def test_upcasters_are_applied_in_sequence(
    registry: Registry, serializer: Serializer, signer: Signer, invoice: type[Job]
) -> None:
    @registry.upcast("old-echo", 1)
    def rename(fields: dict[str, Any]) -> dict[str, Any]:
        return {"amount": fields["value"]}

    @registry.upcast("echo", 2)
    def double(fields: dict[str, Any]) -> dict[str, Any]:
        return {"amount": fields["amount"] * 2, "currency": "EUR"}

    job = serializer.decode(signed(signer, fields={"value": {"$decimal": "1.10"}}))

    assert vars(job) == {"amount": Decimal("2.20"), "currency": "EUR"}


def test_error_names_the_missing_upcaster(
    registry: Registry, serializer: Serializer, signer: Signer, invoice: type[Job]
) -> None:
    registry.upcast("echo", 1)(lambda fields: fields)

    with pytest.raises(UnrebuildableJob, match="no upcaster from version 2 to 3") as excinfo:
        serializer.decode(signed(signer))

    assert "@jobs.upcast('echo', 2)" in str(excinfo.value)


@pytest.mark.parametrize("step", [lambda fields: fields["lost"], lambda fields: None, lambda fields: {1: 2}])
def test_failing_upcaster_raises_unrebuildable_job(
    registry: Registry, serializer: Serializer, signer: Signer, invoice: type[Job], step: Any
) -> None:
    registry.upcast("echo", 2)(step)

    with pytest.raises(UnrebuildableJob, match="its upcaster from version 2"):
        serializer.decode(signed(signer, jv=2))


def test_decoding_a_job_from_newer_code_raises_a_newer_version_error(
    serializer: Serializer, signer: Signer, invoice: type[Job]
) -> None:
    with pytest.raises(NewerVersion, match="version 4, but this code has 3"):
        serializer.decode(signed(signer, jv=4))


def test_a_job_stored_under_an_old_name_still_runs(
    registry: Registry, serializer: Serializer, envelope_of: EnvelopeFactory, signer: Signer
) -> None:
    registry.register("new", aliases=["echo"])(Echo)

    assert isinstance(serializer.decode(signed(signer)), Echo)
    assert envelope_of(Echo(1)).name == "new"


def test_envelope_name_must_match_the_signed_name(registry: Registry, serializer: Serializer, signer: Signer) -> None:
    registry.register("new", aliases=["echo"])(Echo)

    with pytest.raises(MalformedEnvelope, match="says 'new', but its signed payload belongs to the job 'echo'"):
        serializer.decode(replace(signed(signer), name="new"))


def test_unregistered_name_raises_unknown_job(serializer: Serializer, signer: Signer) -> None:
    with pytest.raises(UnknownJob, match="No job is registered under 'echo'"):
        serializer.decode(signed(signer))


# Size


def test_max_payload_is_enforced_to_the_byte(registry: Registry, signer: Signer) -> None:
    registry.register("echo")(Echo)
    references = ModelReferences(registry, no_session)
    size = len(Serializer(registry, signer=signer, references=references).encode(Echo("x" * 100))[1])

    exact = Serializer(registry, signer=signer, references=references, max_payload=size)

    assert len(exact.encode(Echo("x" * 100))[1]) == size
    with pytest.raises(UnserializableJob, match=f"echo takes {size + 1} bytes, and JOBS_MAX_PAYLOAD allows {size} "):
        exact.encode(Echo("x" * 101))


def test_fallback_key_verifies_jobs_queued_before_key_rotation(registry: Registry) -> None:
    registry.register("echo")(Echo)
    old = Serializer(registry, signer=Signer("old"), references=ModelReferences(registry, no_session))
    new = Serializer(registry, signer=Signer("new", ["old"]), references=ModelReferences(registry, no_session))

    name, body = old.encode(Echo(1))

    assert isinstance(new.decode(Envelope("id", name, "default", body)), Echo)


def test_stored_metadata_stays_readable_and_unknown_keys_are_ignored() -> None:
    options = '{"max_attempts":1,"timeout":2.0,"backoff":[3.0],"new":4}'
    meta = f'{{"tags":["a"],"title":"invoice 17","options":{options},"new":5}}'
    stored = Envelope("id", "echo", "default", f'{{"v":1,"fields":{{"meta":{{}}}},"meta":{meta}}}.signature')

    assert display_name(stored) == "invoice 17"
    assert override(JobOptions(), options_of(stored)) == JobOptions(1, sets_attempts=True, timeout=2.0, backoff=(3.0,))


@pytest.mark.parametrize("body", ["", "{}", '"meta":', '"meta":[1]', '"meta":{"title":7}', '"meta":{"title":"a\\nb"}'])
def test_unreadable_metadata_is_ignored(body: str) -> None:
    assert display_name(Envelope("id", "echo", "default", body)) is None
