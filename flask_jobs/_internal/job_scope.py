"""Tells the lower layers whether a job is running."""

from contextvars import ContextVar

job_connection: ContextVar[str | None] = ContextVar("flask_jobs.job_connection", default=None)
"""The connection of the attempt or `failed()` hook that is running, or None."""
