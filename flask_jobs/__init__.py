"""Reliable background jobs for Flask.

PYTEST_DONT_REWRITE keeps `pytest.main()` from warning that the app has already imported this plugin's package.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .control import (
        CallLimit,
        Cursor,
        DiscardJob,
        FailJob,
        JobFailed,
        JobInterrupted,
        JobStopped,
        JobTimeout,
        ReleaseJob,
        current_job,
    )
    from .dashboard.access import Access
    from .dispatch.results import Batch, Cancellation, CancelStatus, Dispatched, Status
    from .errors import (
        BatchNotFound,
        CapabilityMissing,
        CheckpointError,
        ConfigurationError,
        ConnectionLost,
        InvalidArgument,
        JobsError,
        KeyHeld,
        MalformedEnvelope,
        MaxAttemptsExceeded,
        MissingCommit,
        ModelNotFound,
        NewerVersion,
        NoCurrentJob,
        NoResult,
        NotRegistered,
        PushFailed,
        SchemaMissing,
        StoreError,
        StoreRefused,
        UnknownJob,
        UnrebuildableJob,
        UnreliableTestWarning,
        UnserializableJob,
    )
    from .events import (
        batch_cancelled,
        finding_closed,
        finding_opened,
        job_discarded,
        job_dispatched,
        job_failed,
        job_interrupted,
        job_processed,
        job_processing,
        job_promoted,
        job_released,
        job_retried,
        job_timed_out,
        jobs_discarded,
        lease_expired,
        queue_paused,
        queue_resumed,
        settlement_lost,
        worker_idle,
        worker_interrupted,
        worker_paused,
        worker_process_started,
        worker_resumed,
        worker_started,
        worker_stopping,
    )
    from .extension import Jobs
    from .job import Job, Middleware, Task, TaskOptions
    from .middleware.conditions import FailOnException, Skip
    from .middleware.locks import ConcurrencyLimit, WithoutOverlapping
    from .middleware.rate_limited import RateLimited
    from .middleware.throttles_exceptions import ThrottlesExceptions
    from .records.info import JobInfo, JobState, WorkerInfo
    from .registry.consumers import Message
    from .registry.limits import Limit
    from .registry.schedules import next_tick
    from .testing.fake import FakeQueue

__all__ = [
    "Access",
    "Batch",
    "BatchNotFound",
    "CallLimit",
    "CancelStatus",
    "Cancellation",
    "CapabilityMissing",
    "CheckpointError",
    "ConcurrencyLimit",
    "ConfigurationError",
    "ConnectionLost",
    "Cursor",
    "DiscardJob",
    "Dispatched",
    "FailJob",
    "FailOnException",
    "FakeQueue",
    "InvalidArgument",
    "Job",
    "JobFailed",
    "JobInfo",
    "JobInterrupted",
    "JobState",
    "JobStopped",
    "JobTimeout",
    "Jobs",
    "JobsError",
    "KeyHeld",
    "Limit",
    "MalformedEnvelope",
    "MaxAttemptsExceeded",
    "Message",
    "Middleware",
    "MissingCommit",
    "ModelNotFound",
    "NewerVersion",
    "NoCurrentJob",
    "NoResult",
    "NotRegistered",
    "PushFailed",
    "RateLimited",
    "ReleaseJob",
    "SchemaMissing",
    "Skip",
    "Status",
    "StoreError",
    "StoreRefused",
    "Task",
    "TaskOptions",
    "ThrottlesExceptions",
    "UnknownJob",
    "UnrebuildableJob",
    "UnreliableTestWarning",
    "UnserializableJob",
    "WithoutOverlapping",
    "WorkerInfo",
    "batch_cancelled",
    "current_job",
    "finding_closed",
    "finding_opened",
    "job_discarded",
    "job_dispatched",
    "job_failed",
    "job_interrupted",
    "job_processed",
    "job_processing",
    "job_promoted",
    "job_released",
    "job_retried",
    "job_timed_out",
    "jobs_discarded",
    "lease_expired",
    "next_tick",
    "queue_paused",
    "queue_resumed",
    "settlement_lost",
    "worker_idle",
    "worker_interrupted",
    "worker_paused",
    "worker_process_started",
    "worker_resumed",
    "worker_started",
    "worker_stopping",
]

# Flask's CLI, pytest and Alembic import this package through its entry points, even in projects that do not use it.
# The public names are therefore imported from these modules on first access.
_MODULES = (
    "control",
    "dashboard.access",
    "dispatch.results",
    "errors",
    "events",
    "extension",
    "job",
    "middleware.conditions",
    "middleware.locks",
    "middleware.rate_limited",
    "middleware.throttles_exceptions",
    "records.info",
    "registry.consumers",
    "registry.limits",
    "registry.schedules",
)

if not TYPE_CHECKING:  # type checkers would otherwise accept any attribute

    def __getattr__(name: str) -> object:
        if name in __all__:
            for module in ("testing.fake",) if name == "FakeQueue" else _MODULES:  # only tests need `FakeQueue`
                members = vars(import_module(f".{module}", __name__))
                globals().update({public: members[public] for public in __all__ if public in members})
                if name in members:
                    return members[name]
        if name.isidentifier() and not name.startswith("_") and find_spec(f".{name}", __name__):
            return import_module(f".{name}", __name__)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
