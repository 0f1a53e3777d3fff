"""Applies JOBS_BASE_URL to the app and request contexts of jobs."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any
from urllib.parse import urlsplit

from flask import Flask, appcontext_pushed, has_request_context
from flask.ctx import AppContext
from flask.globals import app_ctx


def bind_urls(context: AppContext, base_url: str) -> None:
    """Make `url_for` use the base URL in this app context."""
    parts = urlsplit(base_url)
    context.url_adapter = context.app.url_map.bind(parts.netloc, script_name=parts.path or "/", url_scheme=parts.scheme)


def apply_base_url(app: Flask, base_url: str, is_in_job: Callable[[], bool]) -> None:
    """Use the base URL in each attempt's app context, and in any context that a job creates itself."""
    create_context = app.test_request_context

    @wraps(create_context)
    def test_request_context(*args: Any, **kwargs: Any) -> Any:
        if not is_in_job() or _has_address(args, kwargs):
            return create_context(*args, **kwargs)
        # The test client's `session_transaction()` must set its cookie for the host that the client requests.
        frame = inspect.currentframe()
        caller = frame.f_back.f_globals.get("__name__") if frame and frame.f_back else None
        del frame  # avoids a reference cycle
        if caller == "flask.testing":
            return create_context(*args, **kwargs)
        context = create_context(*args, **{**kwargs, "base_url": base_url})
        if app.config["SERVER_NAME"] and not app.subdomain_matching:  # Flask prefers SERVER_NAME to the request's host
            context.url_adapter = app.url_map.bind_to_environ(context.request.environ)
        return context

    def bind_app_context(sender: Flask, **_: object) -> None:
        if is_in_job() and not has_request_context():
            bind_urls(app_ctx, base_url)

    # Flask's only other source of this default is the app's config, which real requests share.
    app.test_request_context = test_request_context  # type: ignore[method-assign]  # Flask has no hook for it
    appcontext_pushed.connect(bind_app_context, app, weak=False)


def _has_address(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """Whether these arguments of `test_request_context` choose a host or a scheme."""
    if len(args) > 1 or any(kwargs.get(name) for name in ("base_url", "subdomain", "url_scheme")):
        return True
    return bool(urlsplit(args[0] if args else kwargs.get("path", "/")).netloc)
