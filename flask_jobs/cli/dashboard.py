"""The `dashboard` command, which serves the dashboard locally without any change to the app."""

from __future__ import annotations

import hmac
import os
import secrets

import click
from flask import Flask, Response, request
from werkzeug.serving import WSGIRequestHandler, make_server

from ..app_state import AppState, current_state
from ..dashboard.access import Access, is_local_request
from ..dashboard.blueprint import create_blueprint
from . import parameters
from .group import jobs_cli
from .output import say


@jobs_cli.command()
@click.option("--port", type=parameters.Number(0, 65_535), default=0, help="Port to listen on. Default: any free port.")
def dashboard(*, port: int) -> None:
    """Serve the dashboard on this machine until Ctrl-C.

    Only the printed address opens it. From another machine, reach it through an SSH tunnel.
    """
    key = secrets.token_urlsafe(24)
    app = private_app(current_state(), key)
    server = make_server("127.0.0.1", port, app, threaded=True, request_handler=_SilentHandler)
    say(f"http://127.0.0.1:{server.port}/?key={key}")
    say(f"Press Ctrl-C to quit. From another machine: ssh -L {server.port}:127.0.0.1:{server.port} THIS-HOST")
    server.serve_forever()


_NO_KEY = "Open the full URL that `flask jobs dashboard` printed, with its ?key=...\n"


def private_app(state: AppState, key: str) -> Flask:
    """Create an app that serves the dashboard only to clients that have the access key, which it stores in a cookie."""
    app = Flask(__name__, static_folder=None)
    app.name = state.app.name
    app.secret_key = secrets.token_hex()
    cookie = f"flask_jobs_{secrets.token_hex(4)}"  # browsers share cookies among all ports of a host
    who = os.environ.get("USER") or os.environ.get("USERNAME", "terminal")

    def is_key(candidate: str | None) -> bool:
        return hmac.compare_digest((candidate or "").encode("utf-8", "replace"), key.encode())

    def authorize() -> Access | Response | None:
        if not is_local_request():
            return None
        if is_key(request.cookies.get(cookie)):
            return Access(who, "act")
        if not is_key(request.args.get("key")):
            return Response(_NO_KEY, 403, mimetype="text/plain")
        response = Response(status=303, headers={"Location": "./"})
        response.set_cookie(cookie, key, httponly=True, samesite="Lax")
        return response

    app.register_blueprint(create_blueprint(lambda: state, authorize))
    return app


class _SilentHandler(WSGIRequestHandler):
    """Suppresses the request log, because the initial URL contains the access key."""

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Skip logging the request."""
