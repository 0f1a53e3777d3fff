"""The example shop as its users run it: web server, commands and workers, each a process of its own."""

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

ROOT = Path(__file__).resolve().parents[2]
ORDER = {"name": "Ada Holm", "email": "ada@mail.example", "country": "SE", "quantities": {"tea": 2}}


@dataclass
class ExampleShop:
    """A shop in a folder: this process is its web server, its commands run as processes."""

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
        """What the shop's processes are told."""
        return {
            "FLASK_SHOP_FOLDER": str(self.folder),
            "FLASK_SECRET_KEY": "acceptance",
            "FLASK_JOBS_CONNECTIONS__database__retry_after": "2",
        } | self.settings

    def close(self) -> None:
        """Close the connections of this process."""
        _close(self.app)

    def order(self, **change: object) -> int:
        answer = self.app.test_client().post("/orders", json=ORDER | change)
        assert answer.status_code == 201
        return int(answer.json["id"])

    def orders(self) -> list[dict[str, Any]]:
        answer = self.app.test_client().get("/", headers={"Accept": "application/json"})
        return list(answer.json)

    def start(self, *command: str, **settings: str) -> subprocess.Popen[str]:
        kept = {key: value for key, value in os.environ.items() if not key.startswith("FLASK_")}
        return subprocess.Popen(
            [sys.executable, "-m", "flask", "--app", "example_app", *command],
            env=kept | self.environment() | settings,
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def flask(self, *command: str) -> str:
        """What `flask ...` prints, run in this process with an app of its own."""
        app = self._new_app()
        # The command line of Flask finds those of extensions, which are none of the app's own.
        group, words = (jobs_cli, command[1:]) if command[0] == "jobs" else (app.cli, command)
        result = app.test_cli_runner().invoke(group, words)
        _close(app)
        assert result.exit_code == 0, result.output
        return result.stdout

    def documents(self, kind: str = "invoices") -> list[str]:
        return sorted(path.name for path in (self.folder / kind).glob("*"))

    def charges(self) -> list[str]:
        """The key of each charge that was made, oldest first."""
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
    """End the command and its workers at once, as the end of a host does, and wait for its last word."""
    workers = psutil.Process(process.pid).children() if process.poll() is None else []
    for victim in [process, *workers]:
        victim.kill()
    process.communicate()
