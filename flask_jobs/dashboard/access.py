"""Authorization and CSRF protection for the dashboard."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal
from urllib.parse import urlsplit

from flask import current_app, request
from flask.typing import ResponseReturnValue
from itsdangerous import BadData, URLSafeSerializer

from ..errors import InvalidArgument

BROWSER_COOKIE = "flask_jobs_browser"
"""The cookie that identifies a browser. CSRF tokens are bound to it."""

TOKEN_FIELD = "flask_jobs_token"

_PROXY_HEADERS = {"forwarded", "via", "x-real-ip"}


@dataclass(frozen=True, slots=True, init=False)
class Access:
    """Permission to use the dashboard. `who` is the user's name or id, stored as text in the audit log.

    The ``view`` role hides job arguments and keys. The ``act`` role shows them, and also allows all actions.
    """

    who: str
    role: Literal["view", "act"] = "view"

    def __init__(self, who: object, role: Literal["view", "act"] = "view") -> None:
        object.__setattr__(self, "who", "unknown" if who is None else str(who))
        object.__setattr__(self, "role", role)
        if self.role not in ("view", "act"):
            raise InvalidArgument(f"The role of Access must be 'view' or 'act', not {self.role!r}.")

    @property
    def may_act(self) -> bool:
        """Whether the role allows actions."""
        return self.role == "act"


Authorize = Callable[[], Access | ResponseReturnValue | bool | None]
"""Returns `Access` to grant access, None or False to deny it, or a response such as a redirect to a login page."""


def is_local_request() -> bool:
    """Whether the request comes from this machine, has a local host name, and was not forwarded by a proxy.

    Checking the host name prevents DNS rebinding attacks.
    """
    names = {name.lower() for name, _ in request.headers}
    is_forwarded = any(name in _PROXY_HEADERS or name.startswith("x-forwarded") for name in names)
    return not is_forwarded and _is_loopback(request.remote_addr or "") and _is_local_name(request.host)


def browser_id() -> str:
    """Return the id from the browser's cookie, or a new one that the response must set."""
    known = request.cookies.get(BROWSER_COOKIE, "")
    return known if len(known) >= 40 else secrets.token_urlsafe(32)


def signer(purpose: str) -> URLSafeSerializer | None:
    """Return a signer that uses the app's secret key, or None if no key is set. All web processes share the key."""
    key = current_app.secret_key
    if not key:
        return None
    keys = [*(current_app.config.get("SECRET_KEY_FALLBACKS") or ()), key]
    return URLSafeSerializer(keys, salt=f"flask_jobs.dashboard.{purpose}")


def form_token(browser: str) -> str:
    """Return the CSRF token for this browser. Without a secret key, the token is empty and is never accepted."""
    found = signer("form")
    return "" if found is None else str(found.dumps(browser))


def has_bearer_token() -> bool:
    """Whether the request has a bearer token. The `authorize` callback is responsible for verifying the token."""
    return request.authorization is not None and request.authorization.type == "bearer"


def is_forged() -> bool:
    """Whether the request may be a cross-site request forgery.

    Only requests with a bearer token may omit the CSRF token, because browsers never send bearer tokens automatically.
    """
    if request.headers.get("Sec-Fetch-Site") == "cross-site":
        return True
    if has_bearer_token():
        return False
    found = signer("form")
    browser = request.cookies.get(BROWSER_COOKIE)
    if found is None or not browser:
        return True
    try:
        return bool(found.loads(request.form.get(TOKEN_FIELD, "")) != browser)
    except BadData:
        return True


def _is_local_name(host: str) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return False
    return name == "localhost" or name.endswith(".localhost") or _is_loopback(name)


def _is_loopback(address: str) -> bool:
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return False
    return (getattr(found, "ipv4_mapped", None) or found).is_loopback
