"""Posts alerts to `JOBS_ALERT_URL`, in a format that Slack and Mattermost accept."""

from __future__ import annotations

import json
import logging
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote

from .. import clock
from .._internal import log, sentry_hooks
from .._internal.threads import CallThread, log_without_blocking
from ..app_state import BoundConnection
from ..errors import JobsError
from ..events import NonBlockingReceiver, finding_closed, finding_opened
from ..operations.formatting import plain

logger = logging.getLogger(__name__)

# In seconds. Dropping old messages bounds the backlog while the endpoint is unavailable.
_TIMEOUT = 10.0
_STOP_TIMEOUT = 1.0
_MAX_AGE = 600.0
_RETRY_DELAYS = (1.0, 10.0, 60.0)

# Slack rejects a section of more than 3,000 characters.
_MAX_TEXT = 2_900

# Backticks could end the code block. Angle brackets mark mentions and links, and a code block would display "&lt;".
_LOOKALIKES = str.maketrans("`<>", "'\u2039\u203a")
_LINK_START = re.compile(r"@|:(?=//)|www(?=\.)", re.IGNORECASE)

# The bytes that are read of a refusal's body, and the characters that are shown.
_MAX_BODY = 4_096
_MAX_QUOTE = 200

_WORD = re.compile(r"[^\W_]+")


class AlertNotPosted(JobsError):
    """The webhook did not accept a message. The error never contains the URL."""

    def __init__(self, cause: str, *, is_transient: bool) -> None:
        advice = "Check the URL, and that the webhook is enabled."
        if is_transient:
            advice = "Check the URL, and that the service is available."
        super().__init__(f"Could not post to JOBS_ALERT_URL: {cause}. {advice}")
        self.is_transient = is_transient


@contextmanager
def posting_alerts(bound: BoundConnection) -> Iterator[None]:
    """Post the connection's first alerts and their resolutions from a background thread, if the app has a webhook."""
    app = bound.state.app
    url = bound.state.config.alert_url
    if url is None:
        yield
        return
    thread = CallThread("alerts", blocks_signals=True)

    def enqueue(label: str, sender: object, **facts: Any) -> None:
        if facts["connection"] == bound.name and not facts["is_follow_up"]:
            text = f"{label} ({app.name}, {bound.name}): {facts['problem']}\n{facts.get('advice', '')}"
            thread.call(partial(_deliver, url, text, clock.monotonic() + _MAX_AGE))

    thread.start()
    try:
        with (
            finding_opened.connected_to(NonBlockingReceiver(enqueue, "Alert"), app),
            finding_closed.connected_to(NonBlockingReceiver(enqueue, "Resolved"), app),
        ):
            yield
    finally:
        thread.stop(_STOP_TIMEOUT)


def post_message(url: str, text: str, *, quote_refusal: bool = False) -> None:
    """Post the text once, or raise `AlertNotPosted`. `quote_refusal` adds the start of the response to the error."""
    from http.client import HTTPException  # deferred, so that workers start faster
    from urllib import request

    # The default opener would follow a redirect without the body, and report success.
    opener = request.OpenerDirector()
    for handler in (request.ProxyHandler(), request.HTTPHandler(), request.HTTPSHandler(), request.UnknownHandler()):
        opener.add_handler(handler)
    headers = {"Content-Type": "application/json", "User-Agent": "flask_jobs"}
    body = b""
    try:
        with (
            sentry_hooks.hiding_requests(),
            opener.open(request.Request(url, _encode(text), headers), timeout=_TIMEOUT) as response,
        ):
            status = response.status
            if quote_refusal and status >= HTTPStatus.MULTIPLE_CHOICES:
                with suppress(OSError, HTTPException):  # the status is still worth reporting
                    body = response.read(_MAX_BODY)
    except (OSError, HTTPException, ValueError) as error:  # their messages may quote the URL
        raise AlertNotPosted(type(error.__context__ or error).__name__, is_transient=True) from None
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        is_transient = status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR
        quote = _quote_body(body, url)
        raise AlertNotPosted(f"HTTP {status} ({quote})" if quote else f"HTTP {status}", is_transient=is_transient)


def _quote_body(body: bytes, url: str) -> str:
    """Return the start of the body as one line, without control characters or any part of the URL."""
    # Servers echo a URL in many encodings, which change its punctuation but not its words.
    secrets = {word.lower() for word in _WORD.findall(f"{url} {unquote(url)}") if len(word) >= 4} - {"http", "https"}

    def hide(match: re.Match[str]) -> str:
        word = match[0].lower()
        is_secret = any(secret in word or (len(word) >= 8 and word in secret) for secret in secrets)
        return "***" if is_secret else match[0]

    words = body.decode(errors="replace").replace(url, "***").split()
    if len(body) == _MAX_BODY and len(words) > 1:
        words.pop()  # it may be the start of a secret
    text = plain(_WORD.sub(hide, " ".join(words)))
    return text if len(text) <= _MAX_QUOTE else f"{text[:_MAX_QUOTE]}..."


def _deliver(url: str, text: str, deadline: float) -> None:
    for delay in (0.0, *_RETRY_DELAYS):
        if clock.monotonic() + delay > deadline:
            break
        time.sleep(delay)
        try:
            post_message(url, text)
            return
        except AlertNotPosted as error:
            _warn(str(error))
            if not error.is_transient:
                break
    _warn("Dropped a message for JOBS_ALERT_URL: " + text.partition("\n")[0])


def _warn(message: str) -> None:
    log_without_blocking(partial(log.write, logger, logging.WARNING, "%s", message))


def _encode(text: str) -> bytes:
    inert = _LINK_START.sub("\\g<0>\N{ZERO WIDTH SPACE}", text.strip().translate(_LOOKALIKES))[:_MAX_TEXT]
    # Mattermost always renders `text` as Markdown. Slack displays `blocks` instead, and would link domains in `text`.
    section = {"type": "section", "text": {"type": "plain_text", "text": inert, "emoji": False}}
    return json.dumps({"text": f"```\n{inert}\n```", "blocks": [section]}).encode()
