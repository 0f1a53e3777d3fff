from __future__ import annotations

import pytest

from flask_jobs.driver import history
from flask_jobs.driver.causes import cause_of, place_of
from flask_jobs.driver.envelope import ErrorRecord

LIBRARY = '  File "/srv/venv/lib/python3.11/site-packages/requests/api.py", line 59, in get\n    return request()\n'


def record(*frames: tuple[str, int, str], message: str = "no answer", end: str = "") -> ErrorRecord:
    lines = "".join(f'  File "{file}", line {line}, in {function}\n    call()\n' for file, line, function in frames)
    return ErrorRecord("PaymentError", message, f"Traceback (most recent call last):\n{lines}{end}PaymentError: x\n")


def test_location_is_the_innermost_application_frame() -> None:
    error = record(("/srv/42/shop/jobs.py", 7, "handle"), ("/srv/42/shop/payments.py", 41, "charge"), end=LIBRARY)

    assert place_of(error) == "payments.py, charge"
    assert place_of(record(end=LIBRARY)) == ""
    assert place_of(ErrorRecord("X", "y")) == ""


def test_location_comes_from_the_last_error_in_a_chain() -> None:
    first, second = record(("/srv/bank.py", 1, "ask")), record(("/srv/payments.py", 2, "charge"))
    between = "\nThe above exception was the direct cause of the following exception:\n\n"

    assert place_of(ErrorRecord("X", "y", first.traceback + between + second.traceback)) == "payments.py, charge"


def test_a_failure_cause_does_not_depend_on_the_message_line_number_or_release_directory() -> None:
    before = cause_of("billing.charge", record(("/srv/41/payments.py", 41, "charge"), message="order 1"))

    assert cause_of("billing.charge", record(("/srv/42/payments.py", 44, "charge"), message="order 2")) == before
    assert cause_of("billing.refund", record(("/srv/41/payments.py", 41, "charge"))) != before
    assert cause_of("billing.charge", record(("/srv/41/payments.py", 41, "refund"))) != before


@pytest.mark.parametrize("text", ["\ud800", "漢", "\x00"])
def test_cause_id_can_be_computed_for_arbitrary_error_text(text: str) -> None:
    assert len(cause_of("billing.charge", ErrorRecord(text, text, text))) == 16


def test_location_of_a_real_exception_is_where_it_was_raised() -> None:
    def charge() -> None:
        raise ValueError("x")

    with pytest.raises(ValueError, match="x") as raised:
        charge()

    assert place_of(history.describe(raised.value)) == "test_causes.py, charge"
