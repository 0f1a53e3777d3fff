"""Runs the example shop as users do, with the web server, commands and workers in separate processes."""

from __future__ import annotations

import mailbox
import os
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil
import pytest
from flask import Flask

from example_app import create_app, payments
from example_app.extensions import db
from flask_jobs.cli import jobs_cli

ROOT = Path(__file__).resolve().parents[3]
ORDER = {"name": "Ada Holm", "email": "ada@mail.example", "country": "SE", "quantities": {"tea": 2}}


@dataclass
class ExampleShop:
    """The example shop in a folder. The test process acts as its web server, and commands run as subprocesses."""

    folder: Path
    settings: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.app = self._new_app()

    def _new_app(self) -> Flask:
        with pytest.MonkeyPatch.context() as environment:
            for name, value in self.environment().items():
                environment.setenv(name, value)
            return create_app()

    def environment(self) -> dict[str, str]:
        """Return the environment variables for the shop's processes."""
        return {
            "FLASK_SHOP_FOLDER": str(self.folder),
            "FLASK_SECRET_KEY": "acceptance",
            "FLASK_JOBS_CONNECTIONS__database__retry_after": "2",
        } | self.settings

    def close(self) -> None:
        """Close this process's connections."""
        _close(self.app)

    def order(self, **change: object) -> int:
        response = self.app.test_client().post("/orders", json=ORDER | change)
        assert response.status_code == 201
        return int(response.json["id"])

    def orders(self) -> list[dict[str, Any]]:
        response = self.app.test_client().get("/", headers={"Accept": "application/json"})
        return list(response.json)

    def start(self, *command: str, **settings: str) -> subprocess.Popen[str]:
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("FLASK_")}
        return subprocess.Popen(
            [sys.executable, "-m", "flask", "--app", "example_app", *command],
            env=inherited | self.environment() | settings,
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def flask(self, *command: str) -> str:
        """Run `flask ...` in this process with a fresh app, and return its output."""
        app = self._new_app()
        # Extension commands are not in `app.cli`: Flask's command line discovers them separately.
        group, arguments = (jobs_cli, command[1:]) if command[0] == "jobs" else (app.cli, command)
        result = app.test_cli_runner().invoke(group, arguments)
        _close(app)
        assert result.exit_code == 0, result.output
        return result.stdout

    def documents(self, kind: str = "invoices") -> list[str]:
        return sorted(path.name for path in (self.folder / kind).glob("*"))

    def charges(self) -> list[str]:
        """Return the key of each charge, oldest first."""
        with self.app.app_context():
            return [str(charge["key"]) for charge in payments.charges()]

    def recipients(self) -> list[str]:
        with closing(mailbox.mbox(self.folder / "mailbox.mbox")) as box:
            return [str(message["To"]) for message in box]


def _close(app: Flask) -> None:
    app.extensions["flask_jobs"].connections.close()
    with app.app_context():
        db.engine.dispose()


def kill(process: subprocess.Popen[str]) -> None:
    """Kill the command and its workers together, as a host crash would, and wait for it to exit."""
    workers = psutil.Process(process.pid).children() if process.poll() is None else []
    for victim in [process, *workers]:
        victim.kill()
    process.communicate()
