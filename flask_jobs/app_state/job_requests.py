"""Lets a request context that a job pushes share the job's app context, as it does before Flask 3.2.

From 3.2 on, a request context is a new app context, without the job's `g` and sessions. Here the job's context stays
active instead, and exposes the request. Whatever an extension keeps for each context is therefore shared too.
"""

from __future__ import annotations

from contextvars import ContextVar
from functools import cache, wraps
from typing import Any

from flask import Flask, appcontext_pushed, has_app_context
from flask.ctx import AppContext
from flask.globals import app_ctx

from ..sessions.internals import REQUEST_ATTRIBUTES, has_request_attributes, open_user_session
from ..sessions.write_tracker import current_tracker
from .state import is_in_job

_FlaskContext: Any = AppContext  # its interface depends on Flask's version

# Concurrent tasks of a job share one app context, but each has its own request.
_active_request: ContextVar[RequestInJob | None] = ContextVar("flask_jobs.active_request", default=None)


def share_context_with_requests(app: Flask) -> None:
    """Make each request context that a job creates share the active app context. Does nothing before Flask 3.2."""
    if not hasattr(AppContext, "has_request"):
        return
    create_context = app.request_context

    @wraps(create_context)
    def request_context(*args: Any, **kwargs: Any) -> Any:
        context = create_context(*args, **kwargs)
        if not is_in_job():
            return context
        if has_request_attributes(context):
            _extend(context, RequestInJob)
        elif (tracker := current_tracker.get()) is not None:
            tracker.has_separate_request = True
        return context

    app.request_context = request_context  # type: ignore[method-assign]  # Flask has no hook for it


class RequestInJob(_FlaskContext):  # type: ignore[misc]  # see `_FlaskContext`
    """A request that joins the active app context. It sends no app context signal, and tears down only itself."""

    hidden_requests: tuple[RequestInJob | None, ...] = ()
    """For each push, the request that was active before it."""

    holders: tuple[SharedContext, ...] = ()
    """The app contexts through which it was pushed again, as it is by `stream_with_context`."""

    def push(self) -> None:
        """Make this the request of the active app context, or push it as usual if it cannot join one."""
        outer = _find_app_context()
        if not is_in_job() or outer is None or outer is self or outer.app is not self.app:
            super().push()
            return
        _extend(outer, SharedContext)
        appcontext_pushed.connect(_share_nested_context, self.app)  # only now, because a receiver slows down every job
        self.g = outer.g
        self.hidden_requests += (_active_request.get(),)
        _active_request.set(self)
        if len(self.hidden_requests) > 1:
            return
        open_user_session(self)
        if self.url_adapter is not None:
            self.match_request()

    def pop(self, exc: BaseException | None = None) -> None:
        """Undo one push. The last one runs the request's teardown functions."""
        if _active_request.get() is not self:
            super().pop(exc)
            return
        try:
            if len(self.hidden_requests) == 1:
                self.app.do_teardown_request(self, exc)
                self.request.close()
        finally:
            # A token would fail for the stream of an async view, which is pushed in another `contextvars.Context`.
            _active_request.set(self.hidden_requests[-1])
            self.hidden_requests = self.hidden_requests[:-1]


class SharedContext(_FlaskContext):  # type: ignore[misc]  # see `_FlaskContext`
    """An app context that stands in for the active request, because Flask looks for the request in it."""

    def push(self) -> None:
        """Keep the active request pushed until the matching `pop()`."""
        if (request := _find_request(self)) is None or _find_app_context() is not self:
            super().push()
            return
        request.holders += (self,)
        request.push()

    def pop(self, exc: BaseException | None = None) -> None:
        """Release a request that `push()` holds, or else end this context without ending the request."""
        if (request := _find_request(self)) is not None and request.holders[-1:] == (self,):
            request.holders = request.holders[:-1]
            request.pop(exc)
            return
        token = _active_request.set(None)
        try:
            super().pop(exc)
        finally:
            _active_request.reset(token)

    def copy(self) -> Any:
        """Copy the active request, for `copy_current_request_context`."""
        request = _find_request(self)
        return super().copy() if request is None else request.copy()


def _forward_to_request(name: str) -> property:
    """Return a property that uses this attribute of the active request, or the context's own if there is none."""

    def find_attributes(context: SharedContext) -> dict[str, Any]:
        owner: object = _find_request(context) or context
        return vars(owner)

    def read(context: SharedContext) -> Any:
        return find_attributes(context)[name]

    def write(context: SharedContext, value: Any) -> None:
        find_attributes(context)[name] = value

    return property(read, write)


for _name in REQUEST_ATTRIBUTES:
    setattr(SharedContext, _name, _forward_to_request(_name))


def _share_nested_context(app: Flask, **_: object) -> None:
    """Keep the request available in an app context that is pushed within it."""
    context = _find_app_context()
    if _find_request(context) is not None and not context.has_request:
        _extend(context, SharedContext)


def _find_app_context() -> Any:
    return app_ctx._get_current_object() if has_app_context() else None  # type: ignore[attr-defined]  # a `LocalProxy`


def _find_request(context: Any) -> RequestInJob | None:
    request = _active_request.get()
    return request if request is not None and request.app is context.app else None


def _extend(context: Any, behaviour: type) -> None:
    """Add behaviour to a context in place. A replacement would lose its identity, and what the app has set on it."""
    if not isinstance(context, behaviour):
        context.__class__ = _combine(context.__class__, behaviour)


@cache
def _combine(context_class: type, behaviour: type) -> type:
    """Return a class with both behaviours. The methods of an app's own context class still run first."""
    return behaviour if context_class is AppContext else type(context_class.__name__, (context_class, behaviour), {})
