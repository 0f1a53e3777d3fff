"""The dashboard's blueprint: routes, access checks and error responses."""

from __future__ import annotations

import logging
from collections.abc import Callable, MutableMapping
from functools import partial
from weakref import WeakKeyDictionary

from flask import Blueprint, Response, current_app, request
from flask.typing import ResponseReturnValue

from .._internal import log
from ..app_state import AppState
from ..errors import ConfigurationError, InvalidArgument, JobsError, StoreError
from ..operations.formatting import plain
from ..operations.notes.audit_log import Action, record_action
from . import actions, failure_views, job_views, metric_views, retry_views, search_views, views
from .access import Access, Authorize, is_forged, is_local_request
from .last_known import LastKnown
from .responses import (
    BACK_URL,
    DashboardRequest,
    RequestError,
    add_security_headers,
    is_unchanged,
    json_response,
    page,
    save_colour_choice,
    unavailable_response,
    wants_json,
)

logger = logging.getLogger("flask_jobs.dashboard")

_SAFE_METHODS = {"GET", "HEAD", "OPTIONS"}

_ACCESS = "flask_jobs.access"
"""The WSGI environment key under which the request's `Access` is stored."""

View = Callable[..., Response]

LastKnownByApp = MutableMapping[AppState, dict[str, LastKnown]]
"""The last known state of each app's stores, by connection."""

PAGES: dict[str, View] = {
    "/": views.overview,
    "/jobs": job_views.jobs,
    "/jobs/<job_id>": job_views.job,
    "/search": search_views.search,
    "/counts": retry_views.counts,
    "/retries": retry_views.retries,
    "/failures": failure_views.failures,
    "/queues": views.queues,
    "/queues/<queue>": views.queue,
    "/batches": job_views.batches,
    "/batches/<batch_id>": job_views.batch,
    "/schedules": views.schedules,
    "/workers": views.workers,
    "/locks": views.locks,
    "/log": views.log,
    "/job-metrics": metric_views.job_metrics,
    "/metrics": views.metrics,
}

ACTIONS: dict[str, View] = {
    "/jobs/retry": actions.retry,
    "/jobs/change": actions.retry_with_changes,
    "/jobs/forget": actions.forget,
    "/jobs/cancel": actions.cancel,
    "/jobs/stop": actions.stop,
    "/jobs/promote": actions.promote,
    "/retries/run": actions.run_retries,
    "/queues/pause": actions.pause,
    "/queues/resume": actions.resume,
    "/batches/cancel": actions.cancel_batch,
    "/locks/free": actions.free_lock,
    "/workers/pause": actions.pause_workers,
    "/workers/resume": actions.resume_workers,
    "/workers/leave": actions.leave_workers,
    "/workers/dismiss": actions.dismiss_workers,
    "/schedules/run": actions.run_schedule,
    "/schedules/pause": actions.pause_schedule,
    "/schedules/resume": actions.resume_schedule,
}


def create_blueprint(
    find_state: Callable[[], AppState], authorize: Authorize | None, back_url: str | None = None
) -> Blueprint:
    """Create the blueprint. `find_state` returns the state of the current app."""
    blueprint = Blueprint("jobs_dashboard", __name__, static_folder="static", static_url_path="/assets")
    blueprint.url_value_preprocessor(partial(_exempt_from_flask_wtf, blueprint))
    blueprint.before_request(partial(_authorize_request, authorize, back_url))
    blueprint.after_request(_secure)
    blueprint.register_error_handler(JobsError, _handle_error)
    last_known: LastKnownByApp = WeakKeyDictionary()
    for method, routes in (("GET", PAGES), ("POST", ACTIONS)):
        for rule, view in routes.items():
            function = _wrap_view(view, find_state, last_known)
            blueprint.add_url_rule(rule, view.__name__, function, methods=[method])
    return blueprint


def _wrap_view(view: View, find_state: Callable[[], AppState], last_known: LastKnownByApp) -> Callable[..., Response]:
    def wrapper(**parts: str) -> Response:
        state = find_state()
        current = DashboardRequest.from_request(request.environ[_ACCESS], state, last_known.setdefault(state, {}))
        if request.method not in _SAFE_METHODS:
            _check_action(current)
            return view(current, **parts)
        found = current.last_known.fetch(lambda: _read(view, current, **parts))
        return unavailable_response(current, found) if isinstance(found, StoreError) else found

    return wrapper


def _read(view: View, current: DashboardRequest, **parts: str) -> Response:
    # Always render a job's page, because it is cheap and users keep it open to see the job finish.
    is_known = view is not job_views.job and is_unchanged(current)
    return Response(status=304) if is_known else view(current, **parts)


def _exempt_from_flask_wtf(blueprint: Blueprint, endpoint: str | None, values: object) -> None:
    """Exempt the views from Flask-WTF's CSRF check. They are protected by `is_forged` instead.

    Flask-WTF rejects requests that use a bearer token, and its tokens expire while a tab is open. This function is a
    URL value preprocessor, so it always runs before Flask-WTF's check.
    """
    if callable(exempt := getattr(current_app.extensions.get("csrf"), "exempt", None)):
        exempt(blueprint)


def _authorize_request(authorize: Authorize | None, back_url: str | None) -> ResponseReturnValue | None:
    """Authorize the request before any store is queried. Return a response if the view must not run."""
    result = _development_access() if authorize is None else authorize()
    if isinstance(result, Access):
        request.environ.update({_ACCESS: result, BACK_URL: back_url})
        return save_colour_choice()
    if result is None or result is False:
        return _access_denied(has_rule=authorize is not None)
    if result is True:
        raise ConfigurationError(
            "The dashboard's authorize function returned True, which identifies neither a user nor a role. "
            "Return flask_jobs.Access(name, 'view') or Access(name, 'act')."
        )
    return result


def _development_access() -> Access | None:
    return Access("this machine", "act") if current_app.debug and is_local_request() else None


def _check_action(current: DashboardRequest) -> None:
    if not current.access.may_act:
        sentence = "This action requires the 'act' role. Your role is 'view'."
        what = (request.endpoint or "").rpartition(".")[2].replace("_", "-")
        record_action(current.driver, Action(current.access.who, what, refused=sentence))
        _reject(current, sentence)
    if is_forged():
        _reject(
            current,
            "The CSRF token is missing or invalid, so nothing was changed. Go back, reload the page and "
            "try again. If this persists, check that the app has a SECRET_KEY and that cookies are enabled.",
        )


def _reject(current: DashboardRequest, sentence: str) -> None:
    log.write(logger, logging.WARNING, "%s was refused %s: %s", plain(current.access.who), request.path, sentence)
    raise RequestError(sentence, 403)


def _access_denied(*, has_rule: bool) -> Response:
    if wants_json():
        return add_security_headers(json_response({"error": "You do not have access to this dashboard."}, 403))
    return add_security_headers(page("closed.html", {"has_rule": has_rule}, status=403))


def _secure(response: Response) -> Response:
    """Add security headers, except to the application's own responses, such as a login page."""
    if _ACCESS not in request.environ:
        return response
    response.headers["X-Jobs-Authorized"] = "true"  # without it, an open tab knows that the login has expired
    return add_security_headers(response)


def _handle_error(error: JobsError) -> Response:
    """Render the error's message with a matching HTTP status."""
    if isinstance(error, RequestError):
        status = error.status
    elif isinstance(error, InvalidArgument):
        status = 400
    else:
        status = 503 if isinstance(error, StoreError) else 500
    if wants_json():
        return add_security_headers(json_response({"error": str(error)}, status))
    return add_security_headers(page("error.html", {"sentence": str(error), "code": status}, status=status))
