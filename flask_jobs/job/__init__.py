"""The types with which applications define jobs."""

from .base import Backoff, Deadline, Duration, Job, Middleware
from .tasks import ConsumerOptions, Task, TaskJob, TaskOptions

__all__ = ["Backoff", "ConsumerOptions", "Deadline", "Duration", "Job", "Middleware", "Task", "TaskJob", "TaskOptions"]
