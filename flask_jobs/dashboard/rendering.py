"""Template rendering for the dashboard, including links, timestamps and colour schemes."""

from __future__ import annotations

import datetime as dt
import hashlib
import posixpath
import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

from flask import request, url_for
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from .. import clock
from ..operations.findings import Finding
from ..operations.formatting import duration, format_job_count, iso, plain, relative, short
from ..serializer.index_keys import DISCARDED_TAG
from .advice import present_advice
from .fields import as_text

ZONE_COOKIE = "flask_jobs_zone"
"""The cookie in which the dashboard's JavaScript stores the browser's time zone, such as ``Europe/Berlin``."""

PAGE_ROWS = 50
"""How many jobs or batches a page lists."""

COLOURS_COOKIE = "flask_jobs_colours"

COLOURS = ("system", "light", "dark")
"""The available colour schemes. The first is the default."""

# The last timestamp whose year has four digits in every time zone.
_LAST = 253_402_214_400.0

_ISO_TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")

_CODE_OR_ID = re.compile(r"`[^`]*`|(?P<id>\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b)")


def render(template: str, context: Mapping[str, object]) -> str:
    """Return the page as HTML."""
    return _environment().get_template(template).render(**context, colours=chosen_colours())


def chosen_colours() -> str:
    """Return the colour scheme selected in this browser."""
    cookie = request.cookies.get(COLOURS_COOKIE, "")
    return cookie if cookie in COLOURS else COLOURS[0]


def link(endpoint: str, **values: str | int | None) -> str:
    """Return the URL of another page, relative to the current one.

    Relative links also work behind a proxy that strips a path prefix without reporting it.
    """
    if endpoint != "static":
        values.setdefault("connection", request.args.get("connection"))
    path, separator, query = url_for(f".{endpoint}", **values).partition("?")  # type: ignore[arg-type]  # for url_for's own options
    here = url_for(request.endpoint or "", **(request.view_args or {})).partition("?")[0]
    # With strict_slashes=False the browser's URL may differ from the canonical one.
    here = here.rstrip("/") + ("/" if request.path.endswith("/") else "")
    folder, _, name = path.rpartition("/")
    relative_path = posixpath.relpath(folder or "/", here.rpartition("/")[0] or "/")
    return f"{relative_path}/{name}{separator}{query}"


@cache
def asset(name: str) -> str:
    """Return the content hash of a static file, so that browsers can cache it until it changes."""
    return hashlib.sha256(Path(__file__).with_name("static").joinpath(name).read_bytes()).hexdigest()[:12]


def here(**changes: str | None) -> str:
    """Return the current page's URL with updated query parameters. For a POST request, use the overview's URL."""
    if request.method == "POST":
        return link("overview", **changes)
    endpoint = (request.endpoint or "").rpartition(".")[2]
    path = link(endpoint, **(request.view_args or {})).partition("?")[0]
    # Avoid url_for, which treats names such as "endpoint" and "_method" specially.
    query = urlencode({name: value for name, value in (request.args.to_dict() | changes).items() if value is not None})
    return f"{path}?{query}" if query else path


def next_step(finding: Finding) -> tuple[str, str] | None:
    """Return the label and URL of a link to the page where the user can investigate a finding."""
    subject = finding.subject
    match finding.kind:
        case "unserved-queue" | "late-queue" | "paused-queue" if subject:
            return "View queue", link("queue", queue=subject)
        case "new-failure" | "rising-failure":
            return "View failure", f"{link('failures')}#{subject}"
        case "failing-attempts":
            return "View retries", link("retries", q=subject and f"name:{subject}")
        case "unsuccessful-job" if subject:
            return "View jobs", link("search", q=f"name:{subject}")
        case "discarded-jobs":
            return "View jobs", link("search", q=f"tag:{DISCARDED_TAG} name:{subject}")
        case "stalled-jobs":
            return "View retries", link("retries", q=subject and f"queue:{subject}")
        case "long-job" | "stopped-partition" | "stalled-partition" if subject:
            return "View job", link("job", job_id=subject)
        case "silent-host" | "dying-workers" | "old-code":
            return "View workers", link("workers")
        case "schedule" | "schedule-row" | "missed-runs":
            return "View schedules", link("schedules")
    return None


def moment(at: float) -> Markup:
    """Render a timestamp as a relative time. The exact time appears when the element has focus."""
    return Markup('<time datetime="{}" data-exact="{}">{}</time>').format(iso(at), exact(at), relative(at, clock.now()))


def exact(at: float) -> str:
    """Format a timestamp as ``2026-03-02 07:00:00 CET``, in the browser's time zone if known and otherwise in UTC."""
    local = clock.as_datetime(min(max(at, 0.0), _LAST)).astimezone(browser_zone())
    zone = f"{local:%Z}"
    return f"{local:%Y-%m-%d %H:%M:%S} {f'UTC{zone}' if zone[:1] in '+-' else zone}"


def browser_zone() -> ZoneInfo:
    """Return the time zone of the browser, or UTC if it is unknown."""
    try:
        return ZoneInfo(request.cookies.get(ZONE_COOKIE, "")[:64])
    except (ValueError, KeyError, OSError):  # the cookie may contain anything
        return ZoneInfo("UTC")


@cache
def _environment() -> Environment:
    """Create a separate Jinja environment, so that the app's customizations cannot break the templates."""
    environment = Environment(
        loader=FileSystemLoader(Path(__file__).with_name("templates")),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=StrictUndefined,
        finalize=_visible,
        auto_reload=False,
    )
    environment.globals.update(link=link, here=here, asset=asset, next_step=next_step, present_advice=present_advice)
    environment.globals.update(moment=moment, exact=exact, duration=duration, short_time=short, as_text=as_text)
    environment.filters.update(code=_with_code, count="{:,}".format, short=_short_id, jobs=format_job_count)
    environment.filters.update(short_ids=_with_short_ids, local_times=_with_local_times)
    return environment


def _visible(value: object) -> object:
    """Escape control characters, so that terminal codes and bidirectional overrides cannot disguise a page's text."""
    return value if isinstance(value, Markup) else plain(value, keep="\n\t")


def _with_code(text: str) -> Markup:
    """Render text between backticks as code."""
    parts = [escape(_visible(part)) for part in text.split("`")]
    return Markup("").join(Markup("<code>{}</code>").format(part) if n % 2 else part for n, part in enumerate(parts))


def _with_short_ids(text: str) -> str:
    """Shorten the ids in a text, except in commands, which must still work when copied."""
    return _CODE_OR_ID.sub(lambda found: _short_id(found[0]) if found["id"] else found[0], text)


def _with_local_times(text: str) -> str:
    """Convert the ISO 8601 times in a text to the browser's time zone."""
    try:
        return _ISO_TIME.sub(lambda found: exact(dt.datetime.fromisoformat(found[0]).timestamp()), text)
    except ValueError:  # a name may resemble a time
        return text


def _short_id(job_id: str) -> str:
    return f"{job_id[:8]}…{job_id[-6:]}" if len(job_id) == 36 else job_id
