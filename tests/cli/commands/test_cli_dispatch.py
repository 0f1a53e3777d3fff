from __future__ import annotations

import uuid
from typing import Any

import pytest

JOB_ID = "018f0000-0000-7000-8000-00000000000a"


def run(shop: Any) -> list[str]:
    assert shop.work().exit_code == 0
    return list(shop.notes)


def store(shop: Any, *rows: object) -> None:
    with shop.app.app_context():
        shop.module.db.session.add_all(rows)
        shop.module.db.session.commit()


def test_a_job_is_dispatched_by_its_name_and_runs(shop: Any) -> None:
    result = shop.invoke("dispatch", "shop.note", "--field", "text=hello there")

    assert result.exit_code == 0
    assert result.stdout.endswith(" pushed: shop.note on connection database\n")
    assert run(shop) == ["hello there"]


@pytest.mark.parametrize(
    ("arguments", "form"),
    [
        (["text=x"], "--field text=x"),
        (["text=hello there", "token=y"], "--field 'text=hello there' --field token=y"),
        (["--field", "text=hello", "there"], "--field 'KEY=VALUE'"),
    ],
)
def test_error_for_a_positional_field_shows_the_correct_syntax(shop: Any, arguments: list[str], form: str) -> None:
    result = shop.invoke("dispatch", "shop.note", *arguments)

    assert result.exit_code == 2
    assert result.stderr.endswith(f" Write fields as {form}\n")
    assert shop.json("list")["jobs"] == []


def test_json_output_includes_the_id(shop: Any) -> None:
    document = shop.json("dispatch", "shop.note", "--field", "text=x", "--id", JOB_ID.replace("-", ""))

    assert document == {"connection": "database", "id": JOB_ID, "name": "shop.note", "status": "pushed"}
    assert [job["id"] for job in shop.json("list")["jobs"]] == [JOB_ID]


def test_queue_and_delay_options_are_applied(shop: Any) -> None:
    shop.invoke("dispatch", "shop.note", "--field", "text=x", "--queue", "mail", "--delay", "300")

    (job,) = shop.json("list")["jobs"]
    assert (job["queue"], job["state"]) == ("mail", "delayed")


@pytest.mark.parametrize(
    ("value", "stored"),
    [("7", "7"), ("[1, null]", "[1, None]"), ('"7"', "'7'"), ("007", "'007'"), ("a=b", "'a=b'"), ('"@x"', "'@x'")],
)
def test_unannotated_value_is_parsed_as_json_or_kept_as_text(shop: Any, value: str, stored: str) -> None:
    job_id = shop.json("dispatch", "shop.any", "--field", f"value={value}")["id"]

    assert shop.json("show", job_id)["fields"]["value"] == stored


@pytest.mark.parametrize(
    ("field", "value", "expected"),
    [
        ("day", "2030-03-01", "datetime.date(2030, 3, 1)"),
        ("at", "2030-03-01T09:30:00+00:00", "datetime.datetime(2030, 3, 1, 9, 30, tzinfo=datetime.timezone.utc)"),
        ("size", "large", "<Size.LARGE: 'large'>"),
        ("size", "SMALL", "<Size.SMALL: 's'>"),
        ("postcode", "01234", "'01234'"),
        ("postcode", "12345", "'12345'"),
        ("postcode", '"12345"', "'12345'"),
        ("price", "19.90", "Decimal('19.90')"),
        ("count", "007", "7"),
        ("count", "null", "None"),
        ("weight", "2", "2.0"),
        ("gift", "True", "True"),
        ("days", '["2030-03-01"]', "[datetime.date(2030, 3, 1)]"),
        ("way", "1", "'1'"),
    ],
)
def test_value_is_converted_to_the_annotated_type(shop: Any, field: str, value: str, expected: str) -> None:
    assert shop.invoke("dispatch", "shop.parcel", "--field", f"{field}={value}", "--connection", "sync").exit_code == 0

    assert shop.notes[0] == f"{field}={expected}"


@pytest.mark.parametrize(
    ("field", "value", "expected"),
    [
        ("day", "tomorrow", "a date, such as 2030-03-01"),
        ("at", "soon", "a date and time, such as 2030-03-01T09:00:00+00:00"),
        ("size", "huge", "one of s, large"),
        ("price", "much", "a number"),
        ("count", "3.5", "a whole number"),
        ("gift", "perhaps", "true or false"),
        ("days", '["2030-03-01", "x"]', "a date, such as 2030-03-01"),
        ("way", "2", "one of 1, post"),
    ],
)
def test_error_for_an_invalid_value_names_the_field(shop: Any, field: str, value: str, expected: str) -> None:
    result = shop.invoke("dispatch", "shop.parcel", "--field", f"{field}={value}")

    assert result.exit_code == 1
    assert result.stderr == f"Error: The field {field!r} of shop.parcel takes {expected}.\n"
    assert shop.json("list")["jobs"] == []


def test_fields_can_be_passed_as_a_single_json_object(shop: Any) -> None:
    shop.invoke("dispatch", "shop.add", "--json-fields", '{"a": 40}', "--field", "b=5")
    shop.invoke("dispatch", "shop.add", "--json-fields", '{"a": 40}')

    assert run(shop) == ["45", "42"]


def test_a_model_instance_is_referenced_by_registered_name_and_primary_key(shop: Any) -> None:
    voucher = uuid.uuid4()
    store(shop, shop.module.Order(id=7, customer="Ada"), shop.module.Line(order_id=7, number=2))
    store(shop, shop.module.Voucher(id=voucher))

    shop.invoke("dispatch", "shop.invoice", "--field", "order=@order:7")
    shop.invoke("dispatch", "shop.seen", "--field", "line=@line:7,2", "--field", f"voucher=@voucher:{voucher}")

    assert run(shop) == ["invoice for Ada", f"7/2 {voucher}"]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("@order:8", "There is no order with the key '8'."),
        ("@order:x", "'x' is not a valid key of order."),
        ("@line:7", "The key of line has 2 parts, '7' has 1."),
        ("@customer:1", "No model is registered under 'customer'."),
        ("@order", "'@order' does not have the form @model:key."),
    ],
)
def test_invalid_model_reference_is_reported(shop: Any, value: str, message: str) -> None:
    result = shop.invoke("dispatch", "shop.invoice", "--field", f"order={value}")

    assert result.exit_code == 1
    assert message in result.stderr
    assert shop.json("list")["jobs"] == []


def test_job_with_after_commit_set_is_pushed_without_a_commit(shop: Any) -> None:
    store(shop, shop.module.Order(id=7, customer="Ada"))

    assert shop.json("dispatch", "shop.commit", "--field", "order=@order:7")["status"] == "pushed"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["shop.nope"], "No job is registered under 'shop.nope'."),
        (["shop.not", "--field", "text=x"], "Similar names: shop.note"),
        (["jobs.Note", "--field", "text=x"], "Similar names: shop.note."),
        (["shop.note", "--field", "txt=x"], "shop.note cannot be created with these fields: TypeError: "),
        (["shop.note", "--field", "txt=x"], "'txt'. Its fields are: text, token."),
        (["shop.tidy", "--field", "text=x"], "Its fields are: none."),
        (["shop.note"], "missing 1 required positional argument: 'text'"),
        (["shop.note", "--field", 'text=""'], "ValueError: a note needs a text"),
        (["shop.add", "--field", "c=1"], "shop.add cannot be created with these fields: TypeError: "),
    ],
)
def test_dispatch_exits_with_1_and_says_why_if_the_job_cannot_be_created(
    shop: Any, arguments: list[str], message: str
) -> None:
    result = shop.invoke("dispatch", *arguments)

    assert (result.exit_code, result.stdout) == (1, "")
    assert message in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.parametrize(
    "options",
    [
        ["--field", "text"],
        ["--field", "=x"],
        ["--field", "text=x", "--field", "text=y"],
        ["--json-fields", "{"],
        ["--json-fields", "[" * 100_000],
        ["--json-fields", "[]"],
        ["--field", "text=x", "--delay", "-1"],
        ["--field", "text=x", "--id", "7"],
    ],
)
def test_invalid_options_exit_with_2(shop: Any, options: list[str]) -> None:
    assert shop.invoke("dispatch", "shop.note", *options).exit_code == 2
    assert shop.json("list")["jobs"] == []


def test_sync_connection_runs_the_job_immediately(shop: Any) -> None:
    document = shop.json("dispatch", "shop.note", "--field", "text=now", "--connection", "sync")

    assert (document["connection"], document["status"]) == ("sync", "ran")
    assert shop.notes == ["now"]
