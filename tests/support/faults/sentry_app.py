"""The app of the fault tests, with Sentry's default integrations and tracing."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path
from typing import Any

import sentry_sdk
from flask import Flask, current_app
from sentry_sdk.transport import Transport

from flask_jobs import Job

from . import app as faults


class FileTransport(Transport):
    """Holds envelopes until it is flushed, and then writes the names of their events and root spans to a file."""

    def __init__(self) -> None:
        super().__init__()
        self._names: list[tuple[str, str]] = []

    def capture_envelope(self, envelope: Any) -> None:
        for item in envelope.items:
            if item.type == "span":
                self._names += [("trace", span["name"]) for span in item.payload.json["items"] if span["is_segment"]]
            elif item.type == "event":
                self._names.append(("event", item.payload.json.get("transaction")))

    def flush(self, *_: Any, **__: Any) -> None:
        with Path(os.environ["FAULTS_FOLDER"], "sentry").open("a") as file:
            while self._names:
                file.write(json.dumps(self._names.pop(0)) + "\n")


def read_sent(folder: Path, kind: str) -> list[str]:
    """Return the names of the traces or events that the app's processes have sent."""
    path = folder / "sentry"
    lines = path.read_text().splitlines() if path.exists() else []
    return [name for each, name in map(json.loads, lines) if each == kind]


@faults.jobs.register("faults.fails-on-request")
class FailsOnRequest(Job):
    """Runs until the file "fail" exists."""

    max_attempts = 1

    def handle(self) -> None:
        faults.write_ledger("begin")
        while not Path(current_app.instance_path, "fail").exists():
            time.sleep(0.02)
        raise LookupError


def create_app() -> Flask:
    sentry_sdk.init(transport=FileTransport(), traces_sample_rate=1.0, release="1")
    return faults.create_app()
