from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from werkzeug.local import LocalProxy

from flask_jobs import Job, Jobs


class Mail(Job):
    def handle(self) -> None: ...


def register(cls: type[Job]) -> list[str]:
    """Register the class and return the warning messages."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        Jobs().register("mail")(cls)
    assert all(warning.filename == __file__ for warning in caught)
    return [str(warning.message) for warning in caught]


def mail_with(**members: Any) -> type[Job]:
    return type("Mail", (Mail,), members)


@pytest.mark.parametrize(
    ("name", "option"),
    [
        ("max_atempts", "max_attempts"),
        ("max_attempt", "max_attempts"),
        ("maxAttempts", "max_attempts"),
        ("quue", "queue"),
        ("backof", "backoff"),
        ("time_out", "timeout"),
        ("retry_untill", "retry_until"),
        ("after_comit", "after_commit"),
    ],
)
def test_misspelled_option_warns_with_a_suggestion(name: str, option: str) -> None:
    messages = register(mail_with(**{name: 3}))

    assert [line.partition("?")[0] for line in messages] == [
        f"Mail.{name} is not an option of a job. Did you mean {option!r}"
    ]


HOOKS = [("midleware", "middleware"), ("unqiue_id", "unique_id"), ("faled", "failed"), ("handl", "handle")]


@pytest.mark.parametrize(("name", "hook"), HOOKS)
def test_misspelled_hook_warns_with_a_suggestion(name: str, hook: str) -> None:
    (message,) = register(mail_with(**{name: lambda job: ()}))

    assert message.startswith(f"Mail.{name} is not a method of a job. Did you mean {hook!r}?")


def test_warning_names_the_base_class_with_the_misspelling() -> None:
    class Patient(Mail):
        max_atempts = 9

    class Letter(Patient):
        max_attempts = 3

    (message,) = register(Letter)

    assert "Patient.max_atempts is not an option" in message


@pytest.mark.parametrize(
    "name",
    [
        "timeouts",
        "tag",
        "queues",
        "queued",
        "handler",
        "retries",
        "_queue_",
        "__timout__",
        "template",
        "max_size",
        "url",
    ],
)
def test_attribute_that_resembles_no_option_causes_no_warning(name: str) -> None:
    assert register(mail_with(**{name: "x"})) == []


def test_instance_fields_may_have_any_name() -> None:
    @dataclass
    class Plain(Mail):
        time_out: float = 1.0

    @dataclass(slots=True)
    class Slotted(Mail):
        time_out: float = 1.0

    class ByHand(Mail):
        __slots__ = ("time_out",)

    assert [register(cls) for cls in (Plain, Slotted, ByHand)] == [[], [], []]


def test_class_with_an_unbound_proxy_attribute_can_be_registered() -> None:
    def nothing() -> Iterator[object]:
        raise RuntimeError("outside of an app context")

    assert len(register(mail_with(quue="mail", session=LocalProxy(nothing)))) == 1


def test_task_causes_no_misspelling_warning() -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        Jobs().task("mail", queue="mail", unique_id=lambda: 1)(lambda: None)

    assert caught == []
