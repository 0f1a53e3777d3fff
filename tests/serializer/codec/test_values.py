from __future__ import annotations

import datetime as dt
import zoneinfo
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from flask_jobs.driver.envelope import Envelope
from flask_jobs.errors import UnrebuildableJob, UnserializableJob
from flask_jobs.job import Job
from flask_jobs.registry.registry import Registry
from flask_jobs.serializer.references import ModelReferences
from flask_jobs.serializer.serializer import Serializer
from flask_jobs.serializer.signing import Unsigned
from tests.support.values import REFUSED, VALUES, Echo, MyText, cycle, nested, no_session, same

text = st.text(st.characters(exclude_categories=()))
zones = (
    st.none() | st.timezones() | st.builds(dt.timezone, st.timedeltas(-dt.timedelta(hours=23), dt.timedelta(hours=23)))
)
scalars = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.integers(min_value=1 << 70, max_value=1 << 20_000),
    st.floats(allow_nan=False, allow_infinity=False),
    text,
    st.binary(),
    st.dates(),
    st.times(timezones=zones),
    st.datetimes(timezones=zones, allow_imaginary=True),
    st.timedeltas(),
    st.decimals(),
    st.uuids(),
)
keys = scalars.filter(lambda value: not (isinstance(value, Decimal) and value.is_snan()))
hashable = st.recursive(keys, lambda parts: st.lists(parts).map(tuple) | st.frozensets(parts, max_size=4), max_leaves=5)
values = st.recursive(
    scalars,
    lambda parts: st.one_of(
        st.lists(parts, max_size=4),
        st.lists(parts, max_size=4).map(tuple),
        st.dictionaries(keys, parts, max_size=4),
        st.dictionaries(st.sampled_from(["$tuple", "$dict", "$", "a"]), parts),
        st.sets(hashable, max_size=4),
        st.frozensets(hashable, max_size=4),
    ),
    max_leaves=12,
)


@pytest.fixture(autouse=True)
def echo(registry: Registry) -> None:
    registry.register("echo")(Echo)


def make_serializer() -> Serializer:
    registry = Registry()
    registry.register("echo")(Echo)
    return Serializer(registry, signer=Unsigned(), references=ModelReferences(registry, no_session))


ANY = make_serializer()


@given(values)
@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_any_value_round_trips_with_its_type(value: object) -> None:
    name, body = ANY.encode(Echo(value))

    job: Any = ANY.decode(Envelope("id", name, "default", body))

    assert same(job.value, value)
    assert body.isascii()


def test_plain_values_stay_plain_json(envelope_of: Callable[[Job], Envelope]) -> None:
    body = envelope_of(Echo({"a": [1, 2.5, True, None, "x"]})).body

    assert '"fields":{"value":{"a":[1,2.5,true,null,"x"]}}' in body


STORED = [
    ('{"$tuple":[1,{"$set":[]}]}', (1, set())),
    ('{"$frozenset":["a"]}', frozenset({"a"})),
    ('{"$dict":[[1,"one"],["$tuple",[]]]}', {1: "one", "$tuple": []}),
    ('{"$int":"-8000000000000001"}', -(1 << 63) - 1),
    ('{"$str":["\\ud83c","\\udf89"]}', "\ud83c\udf89"),
    ('{"$bytes":"AP8="}', b"\x00\xff"),
    ('{"$date":"2024-02-29"}', dt.date(2024, 2, 29)),
    ('{"$time":"02:30:00"}', dt.time(2, 30)),
    ('{"$time":["02:30:00",1,"Europe/Berlin"]}', dt.time(2, 30, fold=1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))),
    ('{"$datetime":"2024-01-31T12:00:00+00:00"}', dt.datetime(2024, 1, 31, 12, tzinfo=dt.UTC)),
    (
        '{"$datetime":["2024-10-27T02:30:00",1,"Europe/Berlin"]}',
        dt.datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin")),
    ),
    (
        '{"$datetime":["2024-01-31T12:00:00",0,[3600000000,"CET"]]}',
        dt.datetime(2024, 1, 31, 12, tzinfo=dt.timezone(dt.timedelta(hours=1), "CET")),
    ),
    ('{"$timedelta":[-1,86399,5]}', dt.timedelta(-1, 86_399, 5)),
    ('{"$decimal":"1.10"}', Decimal("1.10")),
]


@pytest.mark.parametrize(("stored", "value"), STORED, ids=[stored[2:12] for stored, _ in STORED])
def test_storage_format_matches_the_first_release(stored: str, value: object) -> None:
    body = f'{{"v":1,"job":"echo","jv":1,"fields":{{"value":{stored}}},"meta":{{}}}}'

    job: Any = ANY.decode(Envelope("id", "echo", "default", body))

    assert same(job.value, value)
    assert ANY.encode(Echo(value)) == ("echo", body)


ERROR_PATHS: list[tuple[object, str]] = [
    ([{"price": 1j}], "value[0]['price'] is of type complex"),
    ({"a": (1, {2: [1j]})}, "value['a'][1][key 1][0] is of type complex"),
    ({"card": 1, "4111-1111": [1j]}, "value[key 2][0] is of type complex"),
    ({1j}, "value[…] is of type complex"),
    ({"k" * 50: 1j}, "value[key 1] is of type complex"),
    ({b"key": 1j}, "value[key 1] is of type complex"),
    ({(1, 2): 3}, "value[key 1] is a key of type tuple"),
    ([float("nan")], "value[0] is infinite or not a number"),
    ([MyText("x")], "value[0] is of type MyText, and would be restored as a plain str. Pass str(...)"),
]


@pytest.mark.parametrize(("value", "message"), ERROR_PATHS, ids=[message for _, message in ERROR_PATHS])
def test_error_names_the_path_and_type_of_the_value(serializer: Serializer, value: object, message: str) -> None:
    with pytest.raises(UnserializableJob) as excinfo:
        serializer.encode(Echo(value))

    assert str(excinfo.value).startswith(f"echo cannot be stored: {message}")


def test_error_never_shows_the_value(serializer: Serializer) -> None:
    with pytest.raises(UnserializableJob) as excinfo:
        serializer.encode(Echo([MyText("my password")]))

    assert "password" not in str(excinfo.value)


def test_error_hides_the_keys_of_a_sensitive_field(registry: Registry, serializer: Serializer) -> None:
    @registry.register("login")
    class Login(Job):
        sensitive = ("tokens",)

        def __init__(self, tokens: dict[str, object]) -> None:
            self.tokens = tokens

    with pytest.raises(UnserializableJob) as excinfo:
        serializer.encode(Login({"my password": object()}))

    assert "login cannot be stored: tokens is of type object" in str(excinfo.value)
    assert "password" not in str(excinfo.value)


def test_nesting_is_limited_to_32_levels(serializer: Serializer, round_trip: Callable[[Job], Any]) -> None:
    assert same(round_trip(Echo(nested(32))).value, nested(32))

    with pytest.raises(UnserializableJob, match="nested deeper than 32 levels"):
        serializer.encode(Echo(nested(33)))


def test_circular_value_is_rejected(serializer: Serializer) -> None:
    with pytest.raises(UnserializableJob, match=r"contains itself"):
        serializer.encode(Echo(cycle()))


def test_exponentially_growing_value_is_rejected_before_exhausting_memory(serializer: Serializer) -> None:
    value: object = "x" * 1000
    for _ in range(30):
        value = [value, value]

    with pytest.raises(UnserializableJob, match="takes more than 16777216 bytes"):
        serializer.encode(Echo(value))


def test_time_zone_with_an_unknown_key_is_rejected(serializer: Serializer) -> None:
    path = zoneinfo.TZPATH[0] if zoneinfo.TZPATH else ""
    with open(f"{path}/Europe/Berlin", "rb") as file:
        zone = zoneinfo.ZoneInfo.from_file(file, key="Mars/Phobos")

    with pytest.raises(UnserializableJob, match="value has a time zone of type ZoneInfo that cannot be named"):
        serializer.encode(Echo(dt.datetime(2024, 1, 1, tzinfo=zone)))


SHALLOW = [(label, make) for label, make in VALUES if label != "32 levels"]


def test_decode_error_hides_dictionary_keys() -> None:
    body = '{"v":1,"job":"echo","jv":1,"fields":{"value":{"card":1,"4111-1111":[1e999]}},"meta":{}}'

    with pytest.raises(UnrebuildableJob, match=r"rebuilt: value\[key 2\]\[0\] is a number that is too large"):
        ANY.decode(Envelope("id", "echo", "default", body))


@pytest.mark.parametrize(("label", "make"), SHALLOW, ids=[label for label, _ in SHALLOW])
def test_each_supported_type_round_trips_inside_containers(
    round_trip: Callable[[Job], Any], label: str, make: Callable[[], object]
) -> None:
    job = round_trip(Echo([(make(),), {"key": make(), 1: make()}]))

    assert same(job.value, [(make(),), {"key": make(), 1: make()}])


@pytest.mark.parametrize(("label", "make"), REFUSED, ids=[label for label, _ in REFUSED])
def test_unsupported_values_are_rejected_inside_containers(
    serializer: Serializer, label: str, make: Callable[[], object]
) -> None:
    with pytest.raises(UnserializableJob, match=r"^echo cannot be stored: value\[0\]\['key'\]"):
        serializer.encode(Echo([{"key": make()}]))
