"""The sandbox in which a page's examples run: a small shop app, a folder and a console."""

from __future__ import annotations

import importlib.util
import logging
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import job_dispatched
from flask_jobs.cli import jobs_cli

ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")

# Seconds that a page's simulated background worker may take to become idle.
CATCH_UP_TIMEOUT = 10.0


DOCS = Path(__file__).resolve().parents[2] / "docs"

SHOP = (DOCS / "example-app.md").read_text("utf-8").partition("<!-- shop -->\n```python\n")[2].partition("```")[0]
"""The source of the app that the examples share."""


class Mail(NamedTuple):
    to: str
    subject: str
    body: str


def open_shop(folder: Path) -> ModuleType:
    """Run the shared app as the module "page". Hidden checks also get `outbox`, which lists what `mail` has sent."""
    module = sys.modules["page"] = ModuleType("page")
    module.__file__, module.__spec__ = str(folder / "page.py"), ModuleSpec("page", None, origin=str(folder / "page.py"))
    names = vars(module)
    exec(compile(SHOP, "example-app.md", "exec", dont_inherit=True), names)
    outbox, deliver = [], names["mail"].send

    def send(to, subject, body=""):
        outbox.append(Mail(to, subject, body))
        deliver(to, subject, body)

    names["mail"].send = send
    names.update(outbox=outbox, folder=folder)
    return module


class Sandbox:
    """The namespace and the folder of one page, and a console that runs `flask` in this process."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.names = vars(open_shop(folder))
        self.last_id = ""
        self.exit_code = 0
        self._worker: list[str] | None = None

    @property
    def app(self) -> Flask:
        """The app from the page's app.py if it has one, otherwise the shop."""
        path = self.folder / "app.py"
        if not path.exists():
            return self.names["app"]  # type: ignore[no-any-return]
        module = sys.modules.get("app") or _import_app(path)
        if "made" not in vars(module):
            vars(module)["made"] = module.create_app()
        return vars(module)["made"]  # type: ignore[no-any-return]

    def on_dispatched(self, sender: Flask, *, job_id: str, **details: object) -> None:
        """Remember the id of the last dispatched job, which replaces `ID` in commands."""
        self.last_id = job_id

    def change(self, name: str, lines: str) -> None:
        """Replace the lines of a file that assign the same names, and make the next command reload the file."""
        path = self.folder / name
        text = path.read_text("utf-8")
        for line in lines.splitlines():
            prefix = re.escape(line.partition("=")[0])
            text, count = re.subn(rf"^{prefix}=.*$", lambda _, line=line: line, text, flags=re.MULTILINE)
            assert count == 1, f"{name} has {count} lines like {line!r}"
        path.write_text(text, encoding="utf-8")
        if (module := sys.modules.pop(path.stem, None)) is not None:
            close_app(vars(module)["made"])

    def run(self, command: str) -> str:
        """Run one command line and return what it printed."""
        words = shlex.split(command.replace("ID", self.last_id), comments=True)
        match words:
            case ["echo", "$?"]:
                return str(self.exit_code)
            case ["flask", "--app", _, *_]:
                return self._process("flask", *words[1:])
            case ["flask", *_, "run"]:
                return self._succeed(self.app.name)
            case ["flask", "jobs", "work" | "serve", *options] if not _exits_by_itself(options):
                self._worker = options
                return self._catch_up()
            case ["flask", "jobs", *arguments]:
                self._catch_up()
                return self._flask(arguments)
            case ["curl", "-X", "POST", url]:
                return self._request("POST", url) + self._catch_up()
            case ["curl", url]:
                return self._request("GET", url)
            case ["pytest", *arguments]:
                return self._pytest(arguments)
        raise AssertionError(f"the console of the examples does not know {command!r}")

    def _flask(self, arguments: list[str]) -> str:
        with self.app.app_context():  # the active context may belong to the shop
            result = self.app.test_cli_runner().invoke(jobs_cli, arguments)
        assert result.exception is None or isinstance(result.exception, SystemExit), result.output
        self.exit_code = result.exit_code
        if "retry" in arguments and (found := ID.findall(result.stdout)):
            self.last_id = found[-1]
        return result.output

    def _catch_up(self) -> str:
        """Run due jobs and pending retries, if the page has started a worker."""
        if self._worker is None:
            return ""
        output = self._flask(["work", "--stop-when-empty", *self._worker])
        deadline = time.monotonic() + CATCH_UP_TIMEOUT
        while self._has_retries() and time.monotonic() < deadline:
            time.sleep(0.05)
            output += self._flask(["work", "--stop-when-empty", *self._worker])
        return output

    def _has_retries(self) -> bool:
        with self.app.app_context():
            driver = self.app.extensions["flask_jobs"].connections.driver()
            return any(job.history for queue in driver.queues() for job in driver.jobs(queue))

    def _request(self, method: str, url: str) -> str:
        response = self.app.test_client().open(url.removeprefix("http://127.0.0.1:5000"), method=method)
        assert response.status_code < 400, response.text
        return response.text

    def _pytest(self, arguments: list[str]) -> str:
        # Loading the plugins that only our own tests need would take longer than the tests of a page.
        plain = ("-q", "-p", "no:cacheprovider", "-c", "/dev/null", "--rootdir", ".", "-p", "flask_jobs")
        return self._process("pytest", *plain, "-o", "jobs_strict=true", *arguments, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")

    def _process(self, module: str, *arguments: str, **environment: str) -> str:
        done = subprocess.run(
            [sys.executable, "-m", module, *arguments],
            cwd=self.folder,
            env={**os.environ, **environment},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        self.exit_code = done.returncode
        return done.stdout + done.stderr

    def _succeed(self, output: str) -> str:
        self.exit_code = 0
        return output


@contextmanager
def open_sandbox(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sandbox]:
    """Yield a sandbox in this folder, and afterwards close whatever its examples have opened."""
    monkeypatch.chdir(folder)
    monkeypatch.setenv("COLUMNS", "110")
    # pytest adds handlers to the root logger. Without propagation, the worker logs as it does in a plain app.
    monkeypatch.setattr(logging.getLogger("flask_jobs"), "propagate", False)
    # Otherwise a page that sets up OpenTelemetry would enable tracing for all later tests in this process.
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", None)
    monkeypatch.setitem(sys.modules, "page", None)  # restored afterwards
    sandbox = Sandbox(folder)
    with job_dispatched.connected_to(sandbox.on_dispatched), sandbox.names["app"].app_context():
        db, order = sandbox.names["db"], sandbox.names["Order"]()
        db.session.add(order)
        db.session.commit()
        sandbox.names["order"] = order
        yield sandbox
        close_app(sandbox.names["app"], db)
    module = sys.modules.pop("app", None)
    for value in (*sandbox.names.values(), *(vars(module).values() if module else ())):
        if isinstance(value, Flask):
            close_app(value)
    # Classes may be referenced elsewhere, and their methods would keep all of the page's globals alive.
    sandbox.names.clear()


def _import_app(path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location("app", path)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules["app"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _exits_by_itself(options: list[str]) -> bool:
    return not {"--once", "--stop-when-empty", "--max-jobs", "--max-time"}.isdisjoint(options)


def close_app(app: Flask, db: Any = None) -> None:
    if "flask_jobs" in app.extensions:
        app.extensions["flask_jobs"].connections.close()
    if db is None and isinstance(own := app.extensions.get("sqlalchemy"), SQLAlchemy):
        with app.app_context():
            close_app(app, own)
    if db is not None:
        db.session.remove()
        for engine in db.engines.values():
            engine.dispose()
