from __future__ import annotations

import asyncio
import inspect
import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial, wraps
from typing import Any

import pytest

from flask_jobs.errors import ConfigurationError, InvalidArgument, NotRegistered, UnknownJob, UnrebuildableJob
from flask_jobs.job import Job, Task
from flask_jobs.job.fields import rebuild
from flask_jobs.registry.registry import Registry


class SendInvoice(Job):
    pass


class SendMail(Job):
    pass


class Order:
    pass


class Voucher(Order):
    pass


class Money:
    pass


class Weight:
    pass


@pytest.fixture
def registry() -> Registry:
    return Registry()


def reloaded(cls: type) -> type:
    """A copy of the class, as reloading its module would create."""
    return type(cls.__name__, cls.__bases__, {"__module__": cls.__module__, "__qualname__": cls.__qualname__})


# Jobs


def test_job_and_name_can_be_looked_up_in_both_directions(registry: Registry) -> None:
    assert registry.register("billing.send-invoice")(SendInvoice) is SendInvoice

    assert registry.job_class("billing.send-invoice") is SendInvoice
    assert registry.name_of(SendInvoice) == "billing.send-invoice"
    assert registry.name_of(SendInvoice()) == "billing.send-invoice"
    assert registry.jobs() == {"billing.send-invoice": SendInvoice}


def test_handle_with_an_invalid_signature_is_rejected(registry: Registry) -> None:
    class Mail(Job):
        def handle(self, mailer: object) -> None: ...  # type: ignore[override]

    class Post(Job):
        async def handle(self, *, stamp: object) -> None: ...  # type: ignore[override]

    class Parcel(Job):
        def handle() -> None: ...  # type: ignore[misc]

    for cls, why in ((Mail, "'mailer'"), (Post, "'stamp'"), (type("Child", (Mail,), {}), "'mailer'"), (Parcel, "many")):
        with pytest.raises(InvalidArgument, match=rf"handle\(\) must take only self, .*{why}.* inside handle\(\)"):
            registry.register("mail")(cls)
    assert registry.jobs() == {}


def test_a_handle_that_can_be_called_without_arguments_is_accepted(registry: Registry) -> None:
    def injected(function: Callable[..., None]) -> Callable[..., None]:
        @wraps(function)
        def call(self: Job) -> None:
            function(self, "mailer")

        return call

    class Mail(Job):
        @injected
        def handle(self, mailer: str) -> None: ...

    class Post(Job):
        def handle(self, stamp: str = "blue", *more: str, **named: str) -> None: ...

    class Parcel(Job):
        handle = staticmethod(lambda: None)

    class Abstract(Job, ABC):
        @abstractmethod
        def handle(self, what: str) -> None: ...  # type: ignore[override]

    for cls in (Mail, Post, Parcel, Abstract):
        registry.register(cls.__name__)(cls)


def test_alias_resolves_to_the_job_but_is_not_listed(registry: Registry) -> None:
    registry.register("new", aliases=["old", "older"])(SendInvoice)

    assert registry.job_class("older") is SendInvoice
    assert registry.name_of(SendInvoice) == "new"
    assert list(registry.jobs()) == ["new"]


def test_the_error_for_a_duplicate_name_mentions_both_classes(registry: Registry) -> None:
    registry.register("mail")(SendInvoice)

    with pytest.raises(ConfigurationError) as failure:
        registry.register("mail")(SendMail)

    assert re.search(r"name 'mail' is used twice: by .*SendInvoice and .*SendMail\.", str(failure.value))
    assert registry.job_class("mail") is SendInvoice


def test_class_cannot_be_registered_under_two_names(registry: Registry) -> None:
    registry.register("mail")(SendMail)

    with pytest.raises(ConfigurationError, match=r"registered as 'mail' and cannot also be 'post'.*aliases"):
        registry.register("post")(SendMail)


def test_reloaded_class_replaces_the_old_one(registry: Registry) -> None:
    registry.register("mail", aliases=["post"])(SendMail)
    again = reloaded(SendMail)

    registry.register("mail", aliases=["letter"])(again)

    assert registry.job_class("mail") is registry.job_class("letter") is again
    assert registry.name_of(SendMail) == registry.name_of(again) == "mail"
    with pytest.raises(UnknownJob):
        registry.job_class("post")


@pytest.mark.parametrize(("name", "aliases"), [("post", ["mail"]), ("post", ["old"]), ("old", []), ("x", ["x"])])
def test_duplicate_alias_is_rejected(registry: Registry, name: str, aliases: list[str]) -> None:
    registry.register("mail", aliases=["old"])(SendMail)

    with pytest.raises(ConfigurationError, match="alias"):
        registry.register(name, aliases=aliases)(SendInvoice)

    assert registry.jobs() == {"mail": SendMail}


def test_aliases_passed_as_a_string_are_rejected(registry: Registry) -> None:
    with pytest.raises(InvalidArgument, match=r"aliases=\['old'\]"):
        registry.register("new", aliases="old")(SendMail)


@pytest.mark.parametrize("name", ["", "a b", "ä", "x" * 121, None, 7])
@pytest.mark.parametrize("kind", ["job", "alias", "task", "model", "codec", "upcast"])
def test_invalid_name_is_rejected(registry: Registry, name: Any, kind: str) -> None:
    registrations: dict[str, Callable[[], object]] = {
        "job": lambda: registry.register(name)(SendMail),
        "alias": lambda: registry.register("mail", aliases=[name])(SendMail),
        "task": lambda: registry.task(name)(nightly),
        "model": lambda: registry.model(name)(Order),
        "codec": lambda: registry.codec(Money, name, repr, eval),
        "upcast": lambda: registry.upcast(name, 1),
    }

    with pytest.raises(InvalidArgument, match="is not a valid name"):
        registrations[kind]()


@pytest.mark.parametrize(
    ("bare", "message"),
    [
        (lambda registry: registry.register(SendMail), r"@jobs\.register above SendMail needs the name"),
        (lambda registry: registry.task(nightly), r"@jobs\.task above nightly needs the name"),
        (lambda registry: registry.model(Order), r"@jobs\.model above Order needs the name"),
    ],
)
def test_decorator_without_a_name_is_rejected(
    registry: Registry, bare: Callable[[Registry], object], message: str
) -> None:
    with pytest.raises(InvalidArgument, match=message):
        bare(registry)


@pytest.mark.parametrize("thing", [Order, SendMail(), 7, lambda: None])
def test_only_job_subclasses_can_be_registered(registry: Registry, thing: Any) -> None:
    with pytest.raises(InvalidArgument, match="is not a subclass of Job"):
        registry.register("mail")(thing)


@pytest.mark.parametrize("version", [0, -1, True, 1.0, "1", None])
def test_version_must_be_a_positive_integer(registry: Registry, version: Any) -> None:
    cls = type("Versioned", (Job,), {"version": version})

    with pytest.raises(InvalidArgument, match=r"Versioned.version must be a whole number of 1 or more"):
        registry.register("versioned")(cls)


def test_the_error_for_an_unknown_name_suggests_aliases(registry: Registry) -> None:
    with pytest.raises(UnknownJob, match=r"No job is registered under 'lost'.*aliases"):
        registry.job_class("lost")


def test_the_error_for_an_unregistered_job_suggests_the_decorator(registry: Registry) -> None:
    with pytest.raises(NotRegistered, match=r'SendInvoice has no job name. Add @jobs.register\("send-invoice"\) above'):
        registry.name_of(SendInvoice())


def test_subclass_does_not_inherit_its_parents_name(registry: Registry) -> None:
    registry.register("mail")(SendMail)

    class SendLetter(SendMail):
        pass

    with pytest.raises(NotRegistered, match=r"SendLetter has no job name.*'mail' of its parent is not inherited"):
        registry.name_of(SendLetter())


@pytest.mark.parametrize("thing", [Order, 7, None, "mail"])
def test_name_lookup_rejects_objects_that_are_not_jobs(registry: Registry, thing: Any) -> None:
    with pytest.raises(InvalidArgument, match="is not a job"):
        registry.name_of(thing)


def test_register_works_above_the_dataclass_decorator(registry: Registry) -> None:
    @registry.register("frozen")
    @dataclass(frozen=True, slots=True)
    class Frozen(Job):
        number: int

    assert registry.name_of(Frozen(1)) == "frozen"


def test_a_decorator_that_replaces_a_registered_class_causes_a_helpful_error(registry: Registry) -> None:
    @dataclass(slots=True)
    @registry.register("slotted")
    class Slotted(Job):
        number: int

    with pytest.raises(
        NotRegistered, match=r"decorator replaced.*@jobs.register\('slotted'\) above all other decorators"
    ):
        registry.name_of(Slotted(1))


def test_register_works_below_a_decorator_that_keeps_the_class(registry: Registry) -> None:
    @dataclass(frozen=True)
    @registry.register("plain")
    class Plain(Job):
        number: int

    assert registry.name_of(Plain(1)) == "plain"


# Tasks


def nightly(day: str, *, dry: bool = False) -> str:
    """Writes the report of a day."""
    return f"{day} {dry}"


def test_task_decorator_registers_a_function_as_a_job(registry: Registry) -> None:
    task = registry.task("reports.nightly", aliases=["nightly"], max_attempts=1, queue="slow")(nightly)

    job = task("monday", dry=True)

    assert isinstance(task, Task)
    assert task.call("monday") == "monday False"
    assert task.__doc__ == "Writes the report of a day."
    assert (job.max_attempts, job.queue, job.arguments) == (1, "slow", {"day": "monday", "dry": True})
    assert registry.name_of(job) == registry.name_of(task) == "reports.nightly"
    assert registry.job_class("nightly") is task.job


def test_task_job_calls_its_function(registry: Registry) -> None:
    calls = []

    @registry.task("plain")
    def plain(number: int) -> None:
        calls.append(number)

    @registry.task("async")
    async def later(number: int) -> None:
        calls.append(number)

    plain(1).handle()
    coroutine: Any = later(2).handle()
    asyncio.run(coroutine)

    assert calls == [1, 2]


def test_task_call_with_missing_arguments_raises_immediately(registry: Registry) -> None:
    task: Any = registry.task("reports.nightly")(nightly)

    with pytest.raises(TypeError, match=r"^nightly\(\): missing a required argument: 'day'$"):
        task()


def plain(first: int, second: int = 2, third: int = 3) -> tuple[int, ...]:
    return first, second, third


def mixed(first: int, /, *rest: int, last: int = 9, **named: int) -> tuple[Any, ...]:
    return first, rest, last, named


@pytest.mark.parametrize(
    ("function", "args", "kwargs"),
    [
        (plain, (1,), {}),
        (plain, (1, 5, 6), {}),
        (plain, (1,), {"third": 6}),
        (plain, (), {"third": 6, "first": 1}),
        (mixed, (1,), {}),
        (mixed, (1, 2, 3), {"last": 4, "more": 5}),
    ],
)
def test_task_stores_arguments_in_parameter_order_and_forwards_them(
    registry: Registry, function: Any, args: Any, kwargs: Any
) -> None:
    job = registry.task("some.task")(function)(*args, **kwargs)

    bound = inspect.signature(function).bind(*args, **kwargs).arguments
    assert list(job.arguments.items()) == list(bound.items())
    assert job.call_with_arguments(function) == function(*args, **kwargs)


@pytest.mark.parametrize(
    ("args", "kwargs"), [((), {}), ((1, 2, 3, 4), {}), ((1,), {"first": 1}), ((1,), {"fourth": 1}), ((), {"second": 1})]
)
def test_invalid_task_call_raises_pythons_own_error_message(registry: Registry, args: Any, kwargs: Any) -> None:
    with pytest.raises(TypeError) as words:
        inspect.signature(plain).bind(*args, **kwargs)

    with pytest.raises(TypeError, match=re.escape(str(words.value))):
        registry.task("some.task")(plain)(*args, **kwargs)


def test_stored_arguments_are_forwarded_regardless_of_order(registry: Registry) -> None:
    cls = registry.task("some.task")(plain).job

    assert rebuild(cls, {"third": 3, "first": 1, "second": 2}).call_with_arguments(plain) == (1, 2, 3)


def test_the_error_for_an_unknown_option_suggests_the_closest_match(registry: Registry) -> None:
    with pytest.raises(
        InvalidArgument, match=r"no option 'max_atempts'. Did you mean 'max_attempts'\? The choices are max_a"
    ):
        registry.task("reports.nightly", max_atempts=1)


@pytest.mark.parametrize("thing", [Order, SendMail, 7, partial(nightly, "monday")])
def test_only_functions_can_be_tasks(registry: Registry, thing: Any) -> None:
    with pytest.raises(InvalidArgument, match="is not a function"):
        registry.task("task")(thing)


# Upcasters


def test_an_upcaster_is_found_by_the_name_and_every_alias_of_its_job(registry: Registry) -> None:
    @registry.upcast("old", 1)
    def first(fields: dict[str, Any]) -> dict[str, Any]:
        return fields

    registry.register("new", aliases=["old"])(SendMail)
    second = registry.upcast("new", 2)(lambda fields: fields)

    assert registry.upcaster("new", 1) is registry.upcaster("old", 1) is first
    assert registry.upcaster("old", 2) is second
    assert registry.upcaster("new", 3) is None


@pytest.mark.parametrize("version", [0, -1, True, "1", 1.0, None])
def test_upcaster_version_must_be_a_positive_integer(registry: Registry, version: Any) -> None:
    with pytest.raises(InvalidArgument, match="from_version"):
        registry.upcast("mail", version)


def test_a_second_upcaster_for_the_same_version_is_rejected(registry: Registry) -> None:
    registry.upcast("mail", 1)(lambda fields: fields)

    with pytest.raises(ConfigurationError, match="Two functions are registered to upcast 'mail' from version 1"):
        registry.upcast("mail", 1)(lambda fields: {})


# Models


def test_model_is_found_by_name_class_or_instance(registry: Registry) -> None:
    registry.model("order", delete_when_missing=True)(Order)

    model = registry.model_named("order")

    assert (model.name, model.cls, model.delete_when_missing) == ("order", Order, True)
    assert registry.model_of(Order()) is registry.model_of(Order) is model
    assert registry.model_of(Money()) is None


def test_subclass_resolves_to_the_nearest_registered_model(registry: Registry) -> None:
    registry.model("order")(Order)
    assert registry.model_of(Voucher()) is registry.model_named("order")

    registry.model("voucher")(Voucher)
    assert registry.model_of(Voucher()) is registry.model_named("voucher")


def test_duplicate_model_name_or_class_is_rejected(registry: Registry) -> None:
    registry.model("order")(Order)

    with pytest.raises(ConfigurationError, match=r"model name 'order' is used twice: .*Order and .*Money"):
        registry.model("order")(Money)
    with pytest.raises(ConfigurationError, match="already registered as 'order'"):
        registry.model("purchase")(Order)


def test_unknown_model_name_raises_unrebuildable_job(registry: Registry) -> None:
    with pytest.raises(UnrebuildableJob, match="No model is registered under 'lost'"):
        registry.model_named("lost")


def test_only_classes_can_be_models(registry: Registry) -> None:
    with pytest.raises(InvalidArgument, match="is not a class"):
        registry.model("order")(Order())  # type: ignore[arg-type]


# Codecs


def test_a_codec_is_found_by_its_name_and_exact_class(registry: Registry) -> None:
    registry.codec(Money, "money", repr, eval)

    codec = registry.codec_of(Money)

    assert codec is registry.codec_named("money") is not None
    assert registry.codec_of(type("Coin", (Money,), {})) is None
    assert registry.codec_named("lost") is None


def test_duplicate_codec_name_or_class_is_rejected(registry: Registry) -> None:
    registry.codec(Money, "money", repr, eval)

    with pytest.raises(ConfigurationError, match="codec name 'money' is used twice"):
        registry.codec(Weight, "money", repr, eval)
    with pytest.raises(ConfigurationError, match="already registered as 'money'"):
        registry.codec(Money, "cash", repr, eval)


@pytest.mark.parametrize("cls", [str, dict, int, 7])
def test_codec_for_a_builtin_type_is_rejected(registry: Registry, cls: Any) -> None:
    with pytest.raises(InvalidArgument, match="A codec needs a class of the application"):
        registry.codec(cls, "text", repr, eval)


def test_a_codec_needs_two_functions(registry: Registry) -> None:
    with pytest.raises(InvalidArgument, match="needs two functions"):
        registry.codec(Money, "money", repr, None)  # type: ignore[arg-type]


def test_setting_an_option_on_a_task_job_raises(registry: Registry) -> None:
    @registry.task("reports.daily")
    def daily(day: int) -> None: ...

    job = daily(1)

    with pytest.raises(AttributeError):
        job.timeout = 5
