"""Attaches an `AppState` to an app, and finds the state of the current app."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Any

from flask import Flask, current_app, request_finished, request_started

from .._internal.app_warnings import configure_warnings, warn
from ..config import read_silenced_checks
from ..control import current_job
from ..dispatch.missing_commit import check_response
from ..drivers import DriverFactory
from ..errors import ConfigurationError, NoCurrentJob
from ..migrations import exclude_tables_from_autogenerate
from ..registry.registry import Registry
from ..sessions.discovery import watch_from_first_context
from ..sessions.refresh_rule import REFRESH_RULE, RefreshRule
from ..sessions.transactions import watch_request_errors
from .bound import BoundConnection
from .job_requests import share_context_with_requests
from .shared_context import begin_request, watch_requests
from .state import EXTENSION, AppState, is_in_job
from .surroundings import build_surroundings
from .urls import apply_base_url

__all__ = ["EXTENSION", "AppState", "BoundConnection", "attach", "current_state", "state_if_any", "state_of"]

logger = logging.getLogger(__name__)


def attach(app: Flask, *, registry: Registry, session: Any, factories: Mapping[str, DriverFactory]) -> None:
    """Create the app's state, and register listeners on its sessions as soon as they are available."""
    if EXTENSION in app.extensions:
        raise ConfigurationError(
            f"The app {app.name!r} is already initialised: call init_app once, on one Jobs object."
        )
    if is_in_job():
        _warn_of_app_in_job()
    configure_warnings(app, read_silenced_checks(app.config))  # reading the other settings may warn
    state = AppState(app, registry, session, factories=factories, surroundings=build_surroundings)
    app.extensions[EXTENSION] = state
    app.extensions[REFRESH_RULE] = RefreshRule(state.config.lock_refresh, _find_job_name)
    watch_request_errors(app, lambda: state.resources.sessions.existing())
    if state.config.on_missing_commit != "discard":
        request_finished.connect(partial(check_response, state.config.on_missing_commit), app, weak=False)
    share_context_with_requests(app)
    if state.config.base_url is not None:
        apply_base_url(app, state.config.base_url, is_in_job)

    def begin() -> None:
        _begin_before_savepoints(state)
        state.sessions.on_dispose(state.connections.close_idle)
        exclude_tables_from_autogenerate()  # Flask-Migrate may have been imported since `Jobs()`

    def on_first_request(sender: Flask, **_: object) -> None:
        request_started.disconnect(on_first_request)  # with the sender, blinker would still look for receivers
        if app.testing or state.config.connection(None).driver == "fake":
            watch_requests(app)
            begin_request(app)
        if not app.testing:
            _warn_of_settings(state)

    state.stop_session_discovery = watch_from_first_context(app, lambda: state.resources.sessions, also=begin)
    # Warn at the first request rather than in every CLI command, since many commands are unrelated to jobs.
    state.on_first_request = on_first_request
    request_started.connect(on_first_request, app)


def _warn_of_settings(state: AppState) -> None:
    for message in state.config.guessed:
        warn(logger, "unknown-setting", message)
    for message in state.config.find_relative_paths():
        warn(logger, "relative-path", message)
    for message in state.idle_schedules():
        warn(logger, "idle-schedule", message)


def _warn_of_app_in_job() -> None:
    name = _find_job_name()
    message = (
        "%s created a Flask app. A worker runs many jobs, and each new app can leave database connections open until "
        "the server has none left. Remove the call to your app factory: a job already has an app context."
    )
    warn(logger, "app-in-job", message, f"The job {name}" if name else "A job", once=name or "")


def _find_job_name() -> str | None:
    try:
        return current_job.name
    except NoCurrentJob:
        return None


def _begin_before_savepoints(state: AppState) -> None:
    """Ensure that savepoints are nested in a transaction on each app engine that may store jobs."""
    from ..sessions import session_events  # imports SQLAlchemy, which an app without sessions may not need

    for settings in state.config.connections.values():
        if settings.driver != "database" or settings.options.get("url") is not None:
            continue
        engine: object = settings.options.get("engine")
        if engine is None and settings.options.get("bind") is not None:
            engine = state.sessions.binds().get(settings.options["bind"])
        elif engine is None and state.sessions.engines():  # engines are available before any session is used
            engine = state.sessions.engine()
        session_events.begin_before_savepoint(engine)


def current_state() -> AppState:
    """Return the state of the current app, or raise an error that says what is missing."""
    app = _current_app()
    state = app.extensions.get(EXTENSION)
    if state is None:
        raise ConfigurationError(f"The app {app.name!r} has no Jobs: call jobs.init_app(app) in its factory.")
    return state  # type: ignore[no-any-return]  # app.extensions is a plain dict


def state_of(registry: Registry) -> AppState:
    """Return the current app's state. Raises unless it belongs to the `Jobs` object with this registry."""
    state = current_state()
    if state.registry is not registry:
        raise ConfigurationError(f"The app {state.app.name!r} was initialised with a different Jobs object.")
    return state


def state_if_any(app: Flask | None, registry: Registry) -> AppState | None:
    """Return the app's state if it uses this registry, or None. `app` defaults to the current app."""
    state: AppState | None = (app or _current_app()).extensions.get(EXTENSION)
    return state if state is not None and state.registry is registry else None


def _current_app() -> Flask:
    try:
        # Unwrap the proxy, which would otherwise look up the app on every access.
        return current_app._get_current_object()  # type: ignore[attr-defined,no-any-return]  # it is a `LocalProxy`
    except RuntimeError:
        raise ConfigurationError(
            "Working outside of an application context. Requests, jobs and flask commands have one; elsewhere, use: "
            "with app.app_context(): ..."
        ) from None
