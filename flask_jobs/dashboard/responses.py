"""Builds dashboard responses, either as HTML or as the JSON that the equivalent command prints with ``--json``."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import starmap
from typing import Any

from flask import Response, current_app, request
from itsdangerous import BadData

from .. import clock
from .._internal.redaction import HIDDEN
from ..app_state import AppState, BoundConnection
from ..config import ConnectionSettings
from ..driver import Driver
from ..driver.envelope import Envelope
from ..errors import InvalidArgument, JobsError, StoreError
from ..operations import documents
from ..operations.advice import qualify_command
from ..operations.formatting import iso
from ..operations.health.connections import check_connection
from ..operations.jobs.search import Search, misspelt_queues, misspelt_words, queue_typo_hint
from ..operations.notes.queue_sizes import last_counted
from .access import BROWSER_COOKIE, TOKEN_FIELD, Access, browser_id, form_token, signer
from .fields import summary
from .last_known import RETRY_AFTER, LastKnown
from .redaction import J, redact_job
from .rendering import COLOURS, COLOURS_COOKIE, browser_zone, here, link, render

BACK_URL = "flask_jobs.back_url"
"""The WSGI environment key under which the URL of the link back to the app is stored."""

_MESSAGE_COOKIE = "flask_jobs_message"

_ONE_YEAR = 31_536_000

# List pages skip parsing job bodies longer than this, because parsing fifty large bodies would be slow.
_MAX_SUMMARIZED_BODY = 20_000

_IGNORED_BY_ETAG = re.compile(r'(?<=">)[^<]*</time>|<input type="hidden"[^>]*>')

_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Referrer-Policy": "same-origin",  # CSRF extensions require a referrer
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


class RequestError(JobsError):
    """Raised to reject a request with an error message and an HTTP `status`."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class _PageConnection(BoundConnection):
    def _unsupported(self, message: str) -> RequestError:
        return RequestError(message, 404)


@dataclass(frozen=True, slots=True)
class DashboardRequest:
    """An authorized request, and the connection that it refers to."""

    access: Access
    state: AppState
    settings: ConnectionSettings
    known_by_connection: dict[str, LastKnown]

    @classmethod
    def from_request(cls, access: Access, state: AppState, last_known: dict[str, LastKnown]) -> DashboardRequest:
        """Create an instance for the connection specified in the URL, defaulting to the first one that stores jobs."""
        name = request.args.get("connection") or next(iter(state.stored_connections()), None)
        try:
            settings = state.connections.settings(name)
        except InvalidArgument as error:
            raise RequestError(str(error), 404) from None
        return cls(access, state, settings, last_known)

    @property
    def last_known(self) -> LastKnown:
        """The last known state of the connection."""
        return self.known_by_connection.setdefault(self.connection, LastKnown())

    @property
    def connection(self) -> str:
        """The name of the connection."""
        return self.settings.name

    @property
    def driver(self) -> Driver:
        """The connection's driver. Non-POST requests get the reader driver, whose queries have a short timeout."""
        connections = self.state.connections
        return connections.driver(self.connection) if request.method == "POST" else connections.reader(self.connection)

    @property
    def bound(self) -> BoundConnection:
        """The connection, using `driver`. Requiring a capability that the driver lacks results in a 404 response."""
        return _PageConnection(self.state, self.settings, self.driver)

    def count_alerts(self, *, besides: str | None = None) -> dict[str, str]:
        """Return a phrase such as "2 alerts" for each connection that has findings, if the app uses several."""
        names = self.state.stored_connections()
        if len(names) < 2:
            return {}
        alerts = {}
        for name in names:
            known = self.known_by_connection.setdefault(name, LastKnown())
            if name != besides and (count := known.count_findings(partial(check_connection, self.state, name))):
                alerts[name] = "1 alert" if count == 1 else f"{count:,} alerts"
        return alerts

    def qualify(self, command: str) -> str:
        """Return a `flask jobs` command that applies to this connection."""
        return qualify_command(self.state, self.connection, command)

    def search(self, text: str) -> Search:
        """Parse a search query, without the terms that the user may not search by."""
        return self.restrict(self.parse_search(text))

    def parse_search(self, text: str) -> Search:
        """Parse a search query regardless of the user's role."""
        return Search.parse(text, now=clock.now(), zone=browser_zone(), registry=self.state.registry)

    def restrict(self, search: Search) -> Search:
        """Remove the terms that require permission to see job fields, unless the user has it."""
        if self.access.may_act:
            return search
        return search.without_fields("The 'view' role cannot search by argument or partition key.")

    def with_hint(self, search: Search) -> Search:
        """Add a "did you mean" hint to a search that found nothing."""
        queues = [] if search.queue is None else [search.queue]
        of_queues = misspelt_queues(self.bound, queues).items()
        hints = [*misspelt_words(search), *starmap(queue_typo_hint, of_queues)]
        return search if search.problem or not hints else replace(search, problem=hints[0])

    def visible(self, job: J) -> J:
        """Return the job as the user may see it. Searches must use it too, or their results would reveal keys."""
        return job if self.access.may_act else redact_job(job)

    def redact(self, document: dict[str, Any]) -> dict[str, Any]:
        """Return a document with its field values and keys hidden, unless the user may see them."""
        if self.access.may_act:
            return document
        hidden: dict[str, Any] = {key: HIDDEN for key in ("key", "unique_key", "partition", "line") if key in document}
        if "fields" in document:
            hidden["fields"] = dict.fromkeys(document["fields"], HIDDEN)
        return {**document, **hidden}

    def summary(self, envelope: Envelope) -> str:
        """Summarize a job's fields in one line. Return an empty string if they are hidden or the job body is large."""
        if not self.access.may_act or len(envelope.body) > _MAX_SUMMARIZED_BODY:
            return ""
        return summary(self.state.serializer.describe(envelope)["fields"])

    def max_attempts(self, envelope: Envelope) -> object:
        """Return the attempt limit if the job or its dispatch sets one. Otherwise it depends on the worker."""
        is_large = len(envelope.body) > _MAX_SUMMARIZED_BODY
        limit = None if is_large else self.state.serializer.retry_options(envelope).get("max_attempts")
        # Evaluating a property would run application code.
        return (
            None if limit and hasattr(self.state.registry.job_class(envelope.name).max_attempts, "__get__") else limit
        )

    def show(self, template: str, document: Mapping[str, Any], **context: object) -> Response:
        """Respond with the document as JSON if the client prefers it. Otherwise render the template."""
        if wants_json():
            return json_response({"connection": self.connection, **document})
        return page(template, context, current=self)

    def finish(self, document: Mapping[str, Any], message: str, endpoint: str, **values: str | None) -> Response:
        """Respond to an action with its JSON document, or with a redirect that flashes `message`."""
        if wants_json():
            return json_response({"connection": self.connection, **document})
        response = Response(status=303, headers={"Location": link(endpoint, **values)})
        if (found := signer("message")) is not None:
            _set_cookie(response, _MESSAGE_COOKIE, str(found.dumps(message)), seconds=60)
        return response


def unavailable_response(current: DashboardRequest, error: StoreError) -> Response:
    """Respond with a 503 and the last known state, because the store is unavailable or too slow."""
    last_known = current.last_known
    if wants_json():
        levels = {
            "queues": [documents.queue(queue) for queue in last_known.queues],
            "queues_read": iso(last_known.queues_read),
            "answered": iso(last_known.responded_at),
        }
        response = json_response({"connection": current.connection, "error": str(error), **levels}, 503)
    else:
        context = {"sentence": str(error), "last_known": last_known, "retry_after": RETRY_AFTER}
        context |= {"late": (), "rates": {}, "hours": {}}
        response = page("away.html", context, current=current, status=503)
    response.headers["Retry-After"] = str(RETRY_AFTER)
    return response


def wants_json() -> bool:
    """Whether the URL has a ``json`` parameter, or the client prefers JSON to HTML."""
    kinds = ["text/html", "application/json"]
    return "json" in request.args or request.accept_mimetypes.best_match(kinds) == "application/json"


def json_response(document: Mapping[str, Any], status: int = 200) -> Response:
    """Return a JSON response."""
    return Response(f"{json.dumps(document, indent=2)}\n", status, mimetype="application/json")


def page(
    template: str, context: Mapping[str, object], *, current: DashboardRequest | None = None, status: int = 200
) -> Response:
    """Return an HTML response. It includes CSRF tokens if the user has the ``act`` role.

    If the result of `last_counted` is already available, pass it as ``context["counted"]``.
    """
    may_act = current is not None and current.access.may_act
    browser = browser_id()
    html = render(
        template,
        {
            "app_name": current_app.name,
            "back_url": request.environ.get(BACK_URL),
            "current": current,
            "may_act": may_act,
            "tokens": {TOKEN_FIELD: form_token(browser), **_app_csrf_token()} if may_act else {},
            "message": _message(),
            "chosen": request.args.get("connection"),
            "now": clock.now(),
            **context,
        },
    )
    response = Response(html, status, mimetype="text/html")
    if may_act and request.cookies.get(BROWSER_COOKIE) != browser:
        _set_cookie(response, BROWSER_COOKIE, browser)
    if _MESSAGE_COOKIE in request.cookies:
        response.delete_cookie(_MESSAGE_COOKIE)
    elif current is not None and status == 200 and request.method == "GET":
        page_hash = _etag(html)
        if _client_etag()[0] == page_hash:
            response = Response(status=304)
        counted = context["counted"] if "counted" in context else last_counted(current.driver)
        response.set_etag(f"{page_hash}/{counted}")
    return response


def is_unchanged(current: DashboardRequest) -> bool:
    """Whether the browser's cached page reflects the latest snapshot of queue sizes. The check reads only one row.

    If no supervisor is taking snapshots, a change can only be detected by rendering the page.
    """
    counted = last_counted(current.driver) if request.if_none_match else None
    return counted is not None and _client_etag()[1] == str(counted)


def save_colour_choice() -> Response | None:
    """Save the colour scheme from the query string in a cookie, and redirect to the same URL without that parameter."""
    choice = request.args.get("colours")
    if choice is None or request.method != "GET":
        return None
    response = Response(status=303, headers={"Location": here(colours=None)})
    if choice in COLOURS:
        _set_cookie(response, COLOURS_COOKIE, choice, seconds=_ONE_YEAR)
    return response


def add_security_headers(response: Response) -> Response:
    """Add caching headers and the security headers that prevent clickjacking and markup injection."""
    response.headers.update(_HEADERS)
    # Only static files may be cached, because their URLs have a content hash. Pages contain application data.
    is_static = (request.endpoint or "").endswith(".static") and response.status_code == 200
    response.headers["Cache-Control"] = "private, max-age=31536000, immutable" if is_static else "no-store"
    return response


def _client_etag() -> tuple[str, str]:
    """Split the client's ETag into the page's hash and the time of the queue size snapshot."""
    page_hash, _, counted = next(iter(request.if_none_match.as_set()), "").partition("/")
    return page_hash, counted


def _etag(html: str) -> str:
    """Hash the page, ignoring relative times and CSRF tokens."""
    return hashlib.sha256(_IGNORED_BY_ETAG.sub("", html).encode("utf-8", "replace")).hexdigest()[:32]


def _set_cookie(response: Response, name: str, value: str, *, seconds: int | None = None) -> None:
    # The cookie is valid for all paths, because a proxy may serve the dashboard under a different path.
    response.set_cookie(name, value, max_age=seconds, secure=request.is_secure, httponly=True, samesite="Lax")


def _message() -> str:
    """Return the last action's flash message if its signature is valid."""
    found = signer("message")
    cookie = request.cookies.get(_MESSAGE_COOKIE)
    if found is None or cookie is None:
        return ""
    try:
        return str(found.loads(cookie))
    except BadData:
        return ""


def _app_csrf_token() -> dict[str, str]:
    """Return the CSRF token that an extension such as Flask-WTF requires in every form."""
    generate = current_app.jinja_env.globals.get("csrf_token")
    return {current_app.config.get("WTF_CSRF_FIELD_NAME", "csrf_token"): str(generate())} if callable(generate) else {}
