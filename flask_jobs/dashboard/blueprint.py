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
    Refusal,
    Visit,
    colours_chosen,
    is_unchanged,
    json_answer,
    page,
    secured,
    wants_json,
    without_store,
)

logger = logging.getLogger("flask_jobs.dashboard")

_READING = {"GET", "HEAD", "OPTIONS"}

_ACCESS = "flask_jobs.access"
"""The WSGI environment key of the granted `Access`."""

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
    blueprint.before_request(partial(_admit, authorize, back_url))
    blueprint.after_request(_secure)
    blueprint.register_error_handler(JobsError, _explain_error)
    last_known: LastKnownByApp = WeakKeyDictionary()
    for method, routes in (("GET", PAGES), ("POST", ACTIONS)):
        for rule, view in routes.items():
            function = _with_visit(view, find_state, last_known)
            blueprint.add_url_rule(rule, view.__name__, function, methods=[method])
    return blueprint


def _with_visit(view: View, find_state: Callable[[], AppState], last_known: LastKnownByApp) -> Callable[..., Response]:
    def answer(**parts: str) -> Response:
        state = find_state()
        visit = Visit.begin(request.environ[_ACCESS], state, last_known.setdefault(state, {}))
        if request.method not in _READING:
            _check_action(visit)
            return view(visit, **parts)
        found = visit.last_known.ask(lambda: _read(view, visit, **parts))
        return without_store(visit, found) if isinstance(found, StoreError) else found

    return answer


def _read(view: View, visit: Visit, **parts: str) -> Response:
    # Always render a job's page: it is cheap, and users watch it for the job to finish.
    is_known = view is not job_views.job and is_unchanged(visit)
    return Response(status=304) if is_known else view(visit, **parts)


def _exempt_from_flask_wtf(blueprint: Blueprint, endpoint: str | None, values: object) -> None:
    """Leave CSRF protection to `is_forged`: Flask-WTF rejects bearer tokens, and its tokens expire in open tabs.

    URL value preprocessors run before Flask-WTF's check, regardless of which extension was set up first.
    """
    if callable(exempt := getattr(current_app.extensions.get("csrf"), "exempt", None)):
        exempt(blueprint)


def _admit(authorize: Authorize | None, back_url: str | None) -> ResponseReturnValue | None:
    """Authorize the request before any store is queried. Return a response if the view must not run."""
    answer = _development_access() if authorize is None else authorize()
    if isinstance(answer, Access):
        request.environ.update({_ACCESS: answer, BACK_URL: back_url})
        return colours_chosen()
    if answer is None or answer is False:
        return _closed(has_rule=authorize is not None)
    if answer is True:
        raise ConfigurationError(
            "The dashboard's authorize function returned True, which identifies neither a user nor a role. "
            "Return flask_jobs.Access(name, 'view') or Access(name, 'act')."
        )
    return answer


def _development_access() -> Access | None:
    return Access("this machine", "act") if current_app.debug and is_local_request() else None


def _check_action(visit: Visit) -> None:
    if not visit.access.may_act:
        sentence = "This action requires the 'act' role. Your role is 'view'."
        what = (request.endpoint or "").rpartition(".")[2].replace("_", "-")
        record_action(visit.driver, Action(visit.access.who, what, refused=sentence))
        _refuse(visit, sentence)
    if is_forged():
        _refuse(
            visit,
            "The CSRF token is missing or invalid, so nothing was changed. Go back, reload the page and "
            "try again. If this persists, check that the app has a SECRET_KEY and that cookies are enabled.",
        )


def _refuse(visit: Visit, sentence: str) -> None:
    log.write(logger, logging.WARNING, "%s was refused %s: %s", plain(visit.access.who), request.path, sentence)
    raise Refusal(sentence, 403)


def _closed(*, has_rule: bool) -> Response:
    if wants_json():
        return secured(json_answer({"error": "You do not have access to this dashboard."}, 403))
    return secured(page("closed.html", {"has_rule": has_rule}, status=403))


def _secure(answer: Response) -> Response:
    """Add security headers, except to the application's own responses, such as a login page."""
    if _ACCESS not in request.environ:
        return answer
    answer.headers["X-Jobs-Authorized"] = "true"  # its absence tells an open tab that the login has expired
    return secured(answer)


def _explain_error(error: JobsError) -> Response:
    """Render the error's message with a matching HTTP status."""
    if isinstance(error, Refusal):
        status = error.status
    elif isinstance(error, InvalidArgument):
        status = 400
    else:
        status = 503 if isinstance(error, StoreError) else 500
    if wants_json():
        return secured(json_answer({"error": str(error)}, status))
    return secured(page("error.html", {"sentence": str(error), "code": status}, status=status))
