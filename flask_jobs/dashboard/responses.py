"""How the dashboard answers: with a page, or with the document that the matching command prints with ``--json``."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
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
from ..operations.formatting import iso
from ..operations.jobs.search import Search, misspelt_queues, misspelt_words, no_jobs_in
from ..operations.notes.queue_sizes import last_counted
from .access import BROWSER_COOKIE, TOKEN_FIELD, Access, browser_id, form_token, signer
from .fields import summary
from .last_known import RETRY_AFTER, LastKnown
from .rendering import COLOURS, COLOURS_COOKIE, browser_zone, here, link, render

BACK_URL = "flask_jobs.back_url"
"""The WSGI environment key of the link back to the app."""

_MESSAGE_COOKIE = "flask_jobs_message"

_A_YEAR = 31_536_000

# The characters of a body from which on a list does not read it: fifty of them would keep a page waiting.
_LARGE = 20_000

_NO_NEWS = re.compile(r'(?<=">)[^<]*</time>|<input type="hidden"[^>]*>')

_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Referrer-Policy": "same-origin",  # extensions against forged requests ask for a referrer
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


class Refusal(JobsError):
    """A request that cannot be answered as it was meant; the message says why, `status` is that of the answer."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class _PageConnection(BoundConnection):
    def _unsupported(self, message: str) -> Refusal:
        return Refusal(message, 404)


@dataclass(frozen=True, slots=True)
class Visit:
    """A request that was let in, and the connection that it is about."""

    access: Access
    state: AppState
    settings: ConnectionSettings
    last_known: LastKnown

    @classmethod
    def begin(cls, access: Access, state: AppState, last_known: dict[str, LastKnown]) -> Visit:
        """Choose the connection that the address names, or the first one that stores jobs."""
        name = request.args.get("connection") or next(iter(state.stored_connections()), None)
        try:
            settings = state.connections.settings(name)
        except InvalidArgument as error:
            raise Refusal(str(error), 404) from None
        return cls(access, state, settings, last_known.setdefault(settings.name, LastKnown()))

    @property
    def connection(self) -> str:
        """The name of the connection."""
        return self.settings.name

    @property
    def driver(self) -> Driver:
        """The driver of the connection. For a page it only reads, and not for long."""
        connections = self.state.connections
        return connections.driver(self.connection) if request.method == "POST" else connections.reader(self.connection)

    @property
    def bound(self) -> BoundConnection:
        """The connection with `driver`. A missing capability results in a 404 response."""
        return _PageConnection(self.state, self.settings, self.driver)

    def search(self, text: str) -> Search:
        """Read a search. Only a person who may see fields can search by them."""
        search = Search.parse(text, now=clock.now(), zone=browser_zone())
        return (
            search
            if self.access.may_act
            else search.without_fields("The 'view' role cannot search by argument or partition key.")
        )

    def with_hint(self, search: Search) -> Search:
        """Add to a search that has found nothing what was probably meant."""
        queues = [] if search.queue is None else [search.queue]
        of_queues = misspelt_queues(self.bound, queues).items()
        hints = [*misspelt_words(search), *starmap(no_jobs_in, of_queues)]
        return search if search.problem or not hints else replace(search, problem=hints[0])

    def permitted(self, document: dict[str, Any]) -> dict[str, Any]:
        """Return the document of a job without the values of its fields, unless the person may see them."""
        if self.access.may_act:
            return document
        hidden: dict[str, Any] = {key: HIDDEN for key in ("unique_key", "partition") if key in document}
        if "fields" in document:
            hidden["fields"] = dict.fromkeys(document["fields"], HIDDEN)
        return {**document, **hidden}

    def summary(self, envelope: Envelope) -> str:
        """Return the fields of a job in one line for lists, unless they are hidden from the person, or large."""
        if not self.access.may_act or len(envelope.body) > _LARGE:
            return ""
        return summary(self.state.serializer.describe(envelope)["fields"])

    def show(self, template: str, document: Mapping[str, Any], **context: object) -> Response:
        """Answer with the document if the client prefers JSON, else with the page."""
        if wants_json():
            return json_answer({"connection": self.connection, **document})
        return page(template, context, visit=self)

    def done(self, document: Mapping[str, Any], message: str, endpoint: str, **values: str | None) -> Response:
        """Answer an action: with its document, or with a message on the page that it leads to."""
        if wants_json():
            return json_answer({"connection": self.connection, **document})
        answer = Response(status=303, headers={"Location": link(endpoint, **values)})
        if (found := signer("message")) is not None:
            _set_cookie(answer, _MESSAGE_COOKIE, str(found.dumps(message)), seconds=60)
        return answer


def without_store(visit: Visit, error: StoreError) -> Response:
    """Answer for a store that is away or too slow: say so, and show what was last known."""
    last_known = visit.last_known
    if wants_json():
        levels = {
            "queues": [documents.queue(queue) for queue in last_known.queues],
            "queues_read": iso(last_known.queues_read),
            "answered": iso(last_known.answered),
        }
        answer = json_answer({"connection": visit.connection, "error": str(error), **levels}, 503)
    else:
        context = {"sentence": str(error), "last_known": last_known, "retry_after": RETRY_AFTER}
        context |= {"late": (), "rates": {}, "hours": {}}
        answer = page("away.html", context, visit=visit, status=503)
    answer.headers["Retry-After"] = str(RETRY_AFTER)
    return answer


def wants_json() -> bool:
    """Whether the address ends with ``?json``, or the client prefers JSON to HTML."""
    kinds = ["text/html", "application/json"]
    return "json" in request.args or request.accept_mimetypes.best_match(kinds) == "application/json"


def json_answer(document: Mapping[str, Any], status: int = 200) -> Response:
    """Answer with a JSON document."""
    return Response(f"{json.dumps(document, indent=2)}\n", status, mimetype="application/json")


def page(template: str, context: Mapping[str, object], *, visit: Visit | None = None, status: int = 200) -> Response:
    """Answer with a page. Its forms work if `visit` has the role for actions.

    `counted` in the context is the answer of `last_counted`, if the caller has read it already.
    """
    may_act = visit is not None and visit.access.may_act
    browser = browser_id()
    html = render(
        template,
        {
            "app_name": current_app.name,
            "back_url": request.environ.get(BACK_URL),
            "visit": visit,
            "may_act": may_act,
            "tokens": {TOKEN_FIELD: form_token(browser), **_token_of_app()} if may_act else {},
            "message": _message(),
            "chosen": request.args.get("connection"),
            "now": clock.now(),
            **context,
        },
    )
    answer = Response(html, status, mimetype="text/html")
    if may_act and request.cookies.get(BROWSER_COOKIE) != browser:
        _set_cookie(answer, BROWSER_COOKIE, browser)
    if _MESSAGE_COOKIE in request.cookies:
        answer.delete_cookie(_MESSAGE_COOKIE)
    elif visit is not None and status == 200 and request.method == "GET":
        news = _news(html)
        if _known_news()[0] == news:
            answer = Response(status=304)
        counted = context["counted"] if "counted" in context else last_counted(visit.driver)
        answer.set_etag(f"{news}/{counted}")
    return answer


def is_unchanged(visit: Visit) -> bool:
    """Whether the browser has made its page since the queues were counted last. This reads one row.

    If no supervisor counts them, the page has to be made to know.
    """
    counted = last_counted(visit.driver) if request.if_none_match else None
    return counted is not None and _known_news()[1] == str(counted)


def colours_chosen() -> Response | None:
    """Keep the colours that the address asks for, and answer with the address without them."""
    wanted = request.args.get("colours")
    if wanted is None or request.method != "GET":
        return None
    answer = Response(status=303, headers={"Location": here(colours=None)})
    if wanted in COLOURS:
        _set_cookie(answer, COLOURS_COOKIE, wanted, seconds=_A_YEAR)
    return answer


def secured(answer: Response) -> Response:
    """Add the headers that keep other sites, and markup in data, from doing anything with a page."""
    answer.headers.update(_HEADERS)
    # Pages hold data of the application. The address of style sheet and script changes with their contents.
    is_static = (request.endpoint or "").endswith(".static") and answer.status_code == 200
    answer.headers["Cache-Control"] = "private, max-age=31536000, immutable" if is_static else "no-store"
    return answer


def _known_news() -> tuple[str, str]:
    """What the browser has: the mark of its page, and when the queues had been counted."""
    news, _, counted = next(iter(request.if_none_match.as_set()), "").partition("/")
    return news, counted


def _news(html: str) -> str:
    """A mark that stays the same while a page says the same: neither the time that has passed nor tokens count."""
    return hashlib.sha256(_NO_NEWS.sub("", html).encode("utf-8", "replace")).hexdigest()[:32]


def _set_cookie(answer: Response, name: str, value: str, *, seconds: int | None = None) -> None:
    # For all paths: behind a proxy the browser may know the dashboard under another one.
    answer.set_cookie(name, value, max_age=seconds, secure=request.is_secure, httponly=True, samesite="Lax")


def _message() -> str:
    """What the last action has said, if it was this app."""
    found, given = signer("message"), request.cookies.get(_MESSAGE_COOKIE)
    if found is None or given is None:
        return ""
    try:
        return str(found.loads(given))
    except BadData:
        return ""


def _token_of_app() -> dict[str, str]:
    """The token that an extension such as Flask-WTF wants in every form of the app."""
    make = current_app.jinja_env.globals.get("csrf_token")
    return {current_app.config.get("WTF_CSRF_FIELD_NAME", "csrf_token"): str(make())} if callable(make) else {}
