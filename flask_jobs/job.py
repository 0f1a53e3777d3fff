"""The `Job` class that applications subclass, function-based tasks, and how both are stored and rebuilt."""

from __future__ import annotations

import dataclasses
import datetime as dt
import inspect
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Literal, ParamSpec, Protocol, TypedDict, TypeVar

from ._internal.introspection import signature_of
from ._internal.redaction import sensitive_names
from ._internal.task_calls import VARIADIC, Parameters, explain_mismatch
from ._internal.unused_jobs import unused, warn_if_dropped
from .errors import InvalidArgument, UnrebuildableJob

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")

Duration = float | dt.timedelta
"""A duration in the public API: a number of seconds or a timedelta."""

Backoff = Duration | Sequence[Duration] | Callable[[int], Duration] | None

Deadline = Duration | dt.datetime | Callable[[], Duration | dt.datetime | None] | None

TASK_HOOKS = ("middleware", "failed", "tags")
"""Methods of `Job` that a task sets through options."""


class Middleware(Protocol):
    """Code that runs around a job's `handle()` method.

    If the middleware does not call `call_next()`, the job is skipped. If the middleware raises
    `ReleaseJob(delay)`, the job is requeued.
    """

    def handle(self, job: Any, call_next: Callable[[], None]) -> None:
        """Call `call_next()` to run the inner middleware and the job itself."""


class Job:
    """A unit of background work. Subclasses must define `handle()`; everything else is optional.

    The constructor runs once, at dispatch. The worker restores the instance's attributes without calling it. Only
    instance attributes are stored, so changing a class attribute also affects jobs that are already queued.
    """

    __slots__ = ()

    max_attempts: int = 3
    """The maximum number of attempts; 0 means no limit."""

    max_exceptions: int | None = None
    """The number of exceptions after which the job fails permanently; None means no limit."""

    backoff: Backoff = None
    """The retry delay in seconds: a number, a list with one delay per attempt (the last repeats), or a method that
    takes the attempt number. None means exponential backoff with jitter (see `policy.default_backoff`).
    """

    retry_until: Deadline = None
    """The deadline for retries, fixed at dispatch. It does not apply to the first attempt. If the job does not also set
    `max_attempts`, the deadline replaces that limit.
    """

    # `Any` allows a timedelta without causing type errors in code that treats the value as a number.
    timeout: float | Any | None = None
    """The time limit per attempt, in seconds or as a timedelta. 0 means no limit, and None uses the worker's limit."""

    fail_on_timeout: bool = False
    """Whether a timeout fails the job without a retry."""

    prefetch: int | None = None
    """Set to 1 to prevent workers from prefetching this job with other jobs. None uses the connection's setting."""

    max_releases: int | None = None
    """How many times the job may be released before `handle()` starts. None means no limit."""

    max_interruptions: int = 20
    """How many times worker shutdowns may interrupt the job before it fails."""

    queue: str | None = None
    """The queue to use unless the dispatch specifies one. None means the connection's queue."""

    connection: str | None = None
    """The connection to use unless the dispatch specifies one. None means JOBS_DEFAULT."""

    after_commit: bool | None = None
    """Whether a dispatch waits for the open transaction to commit. None uses the connection's setting."""

    unique: bool | Literal["until_finished", "until_processing"] = False
    """Whether to drop duplicates, which are jobs on the same connection with the same name and `unique_id()`. The job
    stays unique until it finishes or, with ``"until_processing"``, until `handle()` starts.
    """

    unique_for: Duration | None = None
    """How long after dispatch the unique key expires, in seconds. None means no expiry."""

    partition_stops: bool = False
    """Whether a permanent failure blocks the job's partition until the job is retried or forgotten."""

    delete_when_missing: bool | None = None
    """Whether to skip the job if a database row that it refers to no longer exists. None uses the model's setting."""

    # The next three options have no value here, because a dataclass field of the same name would use it as a default.
    keep_result: ClassVar[Duration | None]
    """How many seconds to keep the return value for `Jobs.find_job` and `Jobs.results`. By default it is not kept."""

    atomic: ClassVar[bool]
    """Whether the job's writes and the jobs it dispatches are committed together, exactly once. Off by default."""

    expires: ClassVar[Duration | dt.datetime | None]
    """Skip the job unless it starts within this many seconds of its due time, or by this aware datetime."""

    version: int = 1
    """The version of the stored fields. When the fields change, increment it and register an upcaster."""

    sensitive: tuple[str, ...] = ()
    """The names of fields that are never logged or shown. Subclasses extend the names set by their base classes."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        names = dict.fromkeys(name for base in cls.__mro__ for name in sensitive_names(vars(base).get("sensitive")))
        if isinstance(cls.sensitive, Iterable | None) and names.keys() - sensitive_names(cls.sensitive):
            cls.sensitive = tuple(names)

    def handle(self) -> object:
        """Do the work. May be `async def`. The return value is stored if the job sets `keep_result`."""
        raise TypeError(f"{type(self).__name__} has no handle() method. Define the job's work there.")

    def middleware(self) -> Sequence[Middleware]:
        """Return the middleware around `handle()`, outermost first."""
        return ()

    def unique_id(self) -> str | int | uuid.UUID:
        """Return the id used to detect duplicates of a unique job. Called once, at dispatch. Visible to operators."""
        return ""

    def partition_key(self) -> str | int | uuid.UUID | None:
        """Return the key of the job's partition, such as "customer:7", or None. Called once, at dispatch.

        Jobs of one queue with the same key run one at a time, in dispatch order. Operators see the key.
        """
        return None

    def failed(self, error: BaseException) -> None:
        """Handle a permanent failure. Called once, after the failure is stored."""

    def display_name(self) -> str:
        """Return a label shown after the registered name, such as "invoice 17". Called once, at dispatch."""
        return ""

    def tags(self) -> Iterable[str]:
        """Return the tags shown with the job, such as "customer:7". Called once, at dispatch."""
        return ()


class ConsumerOptions(TypedDict, total=False):
    """The `TaskOptions` without `queue` and `connection`, which are parameters of `Jobs.consumer`."""

    max_attempts: int
    max_exceptions: int | None
    backoff: Duration | Sequence[Duration] | Callable[..., Duration] | None
    retry_until: Duration | dt.datetime | Callable[..., Duration | dt.datetime | None] | None
    timeout: Duration | None
    fail_on_timeout: bool
    prefetch: int | None
    max_releases: int | None
    max_interruptions: int | None
    after_commit: bool | None
    unique: bool | Literal["until_finished", "until_processing"] | str  # `str` allows non-literal values
    unique_for: Duration | None
    partition_stops: bool
    delete_when_missing: bool | None
    keep_result: Duration | None
    atomic: bool
    expires: Duration | dt.datetime | None
    version: int
    sensitive: Iterable[str] | None
    unique_id: Callable[..., str | int | uuid.UUID] | None
    partition_key: Callable[..., str | int | uuid.UUID | None] | None
    display_name: Callable[..., str] | None
    middleware: Sequence[Middleware] | Callable[..., Iterable[Middleware]] | None
    failed: Callable[..., object] | None
    tags: Sequence[str] | Callable[..., Iterable[str]] | None


class TaskOptions(ConsumerOptions, total=False):
    """The keyword arguments of `Jobs.task`, for annotating shared options. `Job` describes each of them."""

    queue: str | None
    connection: str | None


class TaskJob(Job):
    """A job that calls a function. Its stored fields are the arguments of the call.

    Other attributes cannot be set, because they would not be stored. Options belong to the task.
    """

    __slots__ = ("__weakref__", "arguments")

    function: ClassVar[Callable[..., Any]]
    signature: ClassVar[inspect.Signature]
    parameters: ClassVar[Parameters]

    def __init__(self, arguments: Mapping[str, object]) -> None:
        self.arguments: dict[str, Any] = dict(arguments)

    def handle(self) -> object:
        """Call the function with the stored arguments."""
        return self.call_with_arguments(type(self).function)

    def call_with_arguments(self, function: Callable[..., Any]) -> Any:
        """Call any function with the stored arguments and return its result."""
        if unused:
            unused.pop(id(self), None)
        return self.parameters.call(function, self.arguments)


class Task(Generic[P, R_co]):
    """A function that can be dispatched. Calling the task returns a job; `call` runs the function directly."""

    def __init__(self, function: Callable[P, R_co], job: type[TaskJob]) -> None:
        self.call = function
        self.job = job
        self.__name__ = getattr(function, "__name__", job.__name__)
        self.__doc__ = function.__doc__
        self.__wrapped__ = function

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> TaskJob:
        """Return the job that will call the function with these arguments."""
        try:
            job = self.job(self.job.parameters.bind(args, kwargs))
        except TypeError as error:
            problem, cause = f"{self.__name__}(): {error}", explain_mismatch(self.__wrapped__, args, kwargs)
            raise TypeError(f"{problem}. {cause}" if cause else problem) from None
        warn_if_dropped(job, self.__name__)
        return job

    if not TYPE_CHECKING:  # type checkers would otherwise accept any attribute

        def __getattr__(self, name: str) -> object:
            is_foreign = name in {"delay", "apply_async", "enqueue"}
            hint = f" Use jobs.dispatch({self.__name__}(...))." if is_foreign else ""
            raise AttributeError(f"A task has no attribute {name!r}.{hint}")


def body_of(cls: type[Job]) -> Callable[..., Any]:
    """Return the function of a task, or the `handle` method of any other job class."""
    return cls.function if issubclass(cls, TaskJob) else cls.handle


def require_job(job: object) -> None:
    """Raise `InvalidArgument` with a suggested fix unless the value is a `Job` instance."""
    if isinstance(job, Job):
        unused.pop(id(job), None)
        return
    if isinstance(job, Task):
        raise InvalidArgument(f"{job.__name__} is a task: call it with its arguments to get the job to dispatch.")
    raise InvalidArgument(f"Only a job can be dispatched, an instance of a Job class; this is {_describe(job)}.")


def require_body(job: Job) -> None:
    """Raise `InvalidArgument` if the job's class does not define `handle()`."""
    if type(job).handle is Job.handle:
        raise InvalidArgument(f"{type(job).__qualname__} has no handle() method. Define the job's work there.")


def require_no_arguments(cls: type[Job]) -> None:
    """Raise `InvalidArgument` if the class's `handle()` requires arguments, because workers pass none."""
    handle = inspect.getattr_static(cls, "handle")
    if inspect.isabstract(cls) or not inspect.isfunction(handle):
        return
    try:
        # Do not unwrap decorators, because they may supply the wrapped function's arguments.
        signature_of(handle, follow_wrapped=False).bind("self")
    except TypeError as error:
        raise InvalidArgument(
            f"{cls.__qualname__}.handle() must take only self, because a worker calls it without arguments: {error}. "
            "Get what it needs inside handle(), for example from current_app, or store it in __init__()."
        ) from None


def _describe(thing: object) -> str:
    if isinstance(thing, type) and issubclass(thing, Job):
        return f"the class {thing.__qualname__}: call it with its arguments"
    if isinstance(thing, type):
        return f"the class {thing.__qualname__}"
    if inspect.isfunction(thing):
        return f"the function {thing.__qualname__}: put @jobs.task('some.name') above it and call it"
    return f"an object of type {type(thing).__qualname__}"


def task_job(function: Callable[..., Any], options: Mapping[str, object]) -> type[TaskJob]:
    """Create a job class for the function, with `options` as its class attributes.

    The options `unique_id`, `partition_key` and `display_name` are functions, called with the task's arguments.
    `middleware` and `tags` may be either such functions or lists. `failed` receives the error before the arguments.
    """
    if isinstance(options.get("display_name"), str):
        raise InvalidArgument("display_name of a task must be a function that takes the arguments of the task.")
    found = {name: options.get(name) for name in ("unique_id", "partition_key", "display_name")}
    methods = {name: _method(function) for name, function in found.items() if callable(function)}
    signature = signature_of(function)
    members = {
        "__slots__": (),
        "function": staticmethod(function),
        "signature": signature,
        "parameters": Parameters(signature),
        "__module__": function.__module__,
        "__qualname__": function.__qualname__,
        "__doc__": function.__doc__,
        **options,
        **methods,
        **{name: _hook(name, options[name], signature) for name in TASK_HOOKS if name in options},
    }
    return type(function.__name__, (TaskJob,), members)


def _method(function: Callable[..., Any]) -> Callable[[TaskJob], Any]:
    return lambda job: job.call_with_arguments(function)


def _hook(name: str, option_value: object, signature: inspect.Signature) -> object:
    """Return the method that implements one of the `TASK_HOOKS`."""
    if option_value is None:
        return getattr(Job, name)
    if name == "middleware" and not inspect.isroutine(option_value) and not isinstance(option_value, partial):
        option_value = checked_middleware(option_value, what="middleware")
    if name != "failed" and isinstance(option_value, list | tuple):
        return lambda job: option_value
    function = _checked_hook(name, option_value, signature)

    def method(job: TaskJob, *error: BaseException) -> object:
        bound = inspect.BoundArguments(signature, dict(job.arguments))
        bound.apply_defaults()
        return function(*error, *bound.args, **bound.kwargs)

    return method


def _checked_hook(name: str, option_value: Any, signature: inspect.Signature) -> Any:
    """Validate the hook's signature early, because it may not be called until a job fails in production."""
    leading = ["error"] if name == "failed" else []
    named = {each.name: None for each in signature.parameters.values() if each.kind not in VARIADIC}
    sample = inspect.BoundArguments(signature, named)
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            signature_of(option_value, follow_wrapped=False).bind(*leading, *sample.args, **sample.kwargs)
    except TypeError:
        kind = "a function" if leading else "a list, or a function"
        raise InvalidArgument(f"{name} must be {kind} that takes ({', '.join([*leading, *named])}).") from None
    return option_value


def checked_middleware(value: object, *, what: str) -> tuple[Middleware, ...]:
    """Return a list of middleware as a tuple, or raise `InvalidArgument`."""
    if isinstance(value, list | tuple) and all(hasattr(m, "handle") and not isinstance(m, type) for m in value):
        return tuple(value)
    raise InvalidArgument(
        f"{what} must be a list of instances with a handle(job, call_next) method, such as [RateLimited('emails')]."
    )


def find_async_middleware(layers: object) -> Iterator[str]:
    """Yield a message for each asynchronous middleware in the list, since it would make every job fail."""
    for layer in layers if isinstance(layers, list | tuple) else ():
        if inspect.iscoroutinefunction(layer.handle) or inspect.isasyncgenfunction(layer.handle):
            yield f"{type(layer).__name__}.handle() is async. Write it with def: it also wraps async jobs."


def fields_of(job: Job) -> dict[str, object]:
    """Return the fields to store: the job's instance attributes, or the arguments of its function."""
    if unused:
        unused.pop(id(job), None)
    return dict(job.arguments) if isinstance(job, TaskJob) else attributes_of(job)


def attributes_of(value: object) -> dict[str, object]:
    """Return the attributes of an instance, including those in slots."""
    attributes = dict(vars(value)) if hasattr(value, "__dict__") else {}
    cls: type = type(value)
    for slot in slots_of(cls):
        if hasattr(value, slot):
            attributes[slot] = getattr(value, slot)
    return attributes


def rebuild(cls: type[T], fields: Mapping[str, object]) -> T:
    """Create an instance with these fields without calling its constructor. Raises `UnrebuildableJob` if that fails.

    `cls` is a job class, or a dataclass used in one of a job's fields. Missing dataclass fields get their defaults.
    """
    if issubclass(cls, TaskJob):
        _check_arguments(cls, fields)
        return cls(fields)
    value = _new_instance(cls)
    for name, field in fields.items():
        _set_field(value, name, field)
    if dataclasses.is_dataclass(cls):
        _set_defaults(value, fields)
    return value


def advice_on_missing_field(cls: type[Job], name: str, field: str) -> str:
    """Suggest an upcaster for a field missing from a stored job. Returns "" unless the constructor takes the field."""
    if issubclass(cls, TaskJob) or field not in signature_of(cls.__init__).parameters:
        return ""
    return (
        f"If the job was stored before {cls.__qualname__} took {field!r}, set version = {cls.version + 1} in the class "
        f"and register an upcaster with @jobs.upcast({name!r}, {cls.version})."
    )


def _new_instance(cls: type[T]) -> T:
    try:
        return cls.__new__(cls)
    except Exception as error:  # the application's `__new__` may raise anything
        raise UnrebuildableJob(f"{cls.__qualname__} cannot be created without arguments for its __new__.") from error


def _set_field(value: object, name: str, field: object) -> None:
    try:
        object.__setattr__(value, name, field)  # works for frozen dataclasses, too
    except Exception as error:  # the application's property may raise anything
        raise UnrebuildableJob(f"{type(value).__qualname__} cannot take the stored field {name!r}.") from error


def _set_defaults(value: Any, fields: Mapping[str, object]) -> None:
    for field in dataclasses.fields(value):
        if field.name in fields:
            continue
        if field.default is not dataclasses.MISSING:
            _set_field(value, field.name, field.default)
        elif field.default_factory is not dataclasses.MISSING:
            _set_field(value, field.name, _default_of(field))
        elif field.init:
            raise UnrebuildableJob(
                f"{type(value).__qualname__} needs the field {field.name!r}, which was not stored. "
                "Give it a default, or raise the job's version and register an upcaster."
            )


def _default_of(field: dataclasses.Field[Any]) -> object:
    try:
        return field.default_factory() if callable(field.default_factory) else None
    except Exception as error:  # the application's factory may raise anything
        raise UnrebuildableJob(f"The default of the field {field.name!r} cannot be created.") from error


def _check_arguments(cls: type[TaskJob], arguments: Mapping[str, object]) -> None:
    if cls.parameters.match(arguments):
        return
    for name in cls.parameters.missing(arguments):
        raise UnrebuildableJob(f"{cls.__qualname__}() needs the argument {name!r}, which was not stored.")
    for name in arguments:
        if name not in cls.signature.parameters:
            raise UnrebuildableJob(f"{cls.__qualname__}() has no parameter {name!r} for a stored argument.")


def is_set(job: Job | type[Job], option: str) -> bool:
    """Whether the option is set on the instance or on a subclass of `Job`, rather than inherited from `Job`."""
    if isinstance(job, Job) and option in getattr(job, "__dict__", ()):
        return True
    cls = job if isinstance(job, type) else type(job)
    own = cls.__mro__[: cls.__mro__.index(Job)]
    return any(option in vars(c) for c in own)


@lru_cache(maxsize=1024)
def slots_of(cls: type) -> tuple[str, ...]:
    """Return the names of the class's slot attributes."""
    return tuple(
        name if not name.startswith("__") or name.endswith("__") else f"_{c.__name__.lstrip('_')}{name}"
        for c in cls.__mro__
        for name in _declared_slots(c)
        if name not in {"__dict__", "__weakref__"}
    )


def _declared_slots(cls: type) -> tuple[str, ...]:
    declared = vars(cls).get("__slots__", ())
    return (declared,) if isinstance(declared, str) else tuple(declared)
