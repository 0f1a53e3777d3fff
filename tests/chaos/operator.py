"""The `flask jobs` commands that an operator runs while faults are injected."""

from __future__ import annotations

import json
import random
import time
from typing import Any

from flask import current_app

from flask_jobs.cli import jobs_cli
from tests.chaos.app import WAITS_QUEUE, jobs
from tests.chaos.ledger import Ledger


class Operator:
    """Runs about two commands per second against the current app. `violations` lists those that failed."""

    def __init__(self, ledger: Ledger, rng: random.Random) -> None:
        self._ledger = ledger
        self._rng = rng
        self._due = 0.0
        self.violations: list[str] = []

    def act(self) -> None:
        """Run a random command if one is due."""
        if time.monotonic() >= self._due:
            actions = [self.retry, self._run_now, self._pause, self._prune, self._inspect, self._stop, self._wake]
            self._rng.choice([*actions, self._cancel, self._cancel_contended])()
            self._due = time.monotonic() + self._rng.expovariate(2)

    def retry(self) -> None:
        """Retry the failed jobs that have stopped their partitions."""
        self._run("retry", "--name", "chaos.rejected", *self._rng.choice([(), ("--spread", "1")]))

    def restart(self) -> None:
        """Replace the workers, which then read the current keys."""
        self._run("restart")

    def _cancel_contended(self) -> None:
        """Cancel some of the jobs that compete for a lock, whether they are heads, waiting or outside their line."""
        self._cancel(("chaos.capped", "chaos.serial"))

    def _cancel(self, names: str | tuple[str, ...] = "chaos.") -> None:
        # Cancelling part of a chain or batch would change what the checks expect of its other jobs.
        listed = self._run("list", "--limit", "200").get("jobs", ())
        listed = [job for job in listed if job["name"].startswith(names)]
        labels = {job["id"]: job["display_name"] for job in listed if not job.keys() & {"chain", "batch"}}
        if chosen := self._rng.sample(sorted(labels), min(len(labels), 3)):
            for job_id in self._run("cancel", "--force", *chosen).get("cancelled", ()):
                self._ledger.record_event("cancelled", label=labels[job_id], id=job_id)

    def _stop(self) -> None:
        """Stop some of the jobs that sleep and wait, whether they are running or between attempts."""
        listed = [job for job in self._list_waiting() if "chain" not in job]
        for job in self._rng.sample(listed, min(len(listed), 3)):
            if jobs.stop(job["id"]):  # unlike the command, this does not wait for the job to end
                self._ledger.record_event("stopped", label=job["display_name"], id=job["id"])

    def _wake(self) -> None:
        """Wake all jobs that sleep and wait before they are due."""
        for job in self._list_waiting("--state", "delayed"):
            jobs.run_now(job["id"])

    def _list_waiting(self, *options: str) -> list[dict[str, Any]]:
        return list(self._run("list", "--queue", WAITS_QUEUE, "--limit", "200", *options).get("jobs", ()))

    def _run_now(self) -> None:
        if delayed := self._run("list", "--state", "delayed").get("jobs"):
            self._run("run-now", self._rng.choice(delayed)["id"])

    def _pause(self) -> None:
        self._run("pause", "default", "--for", "0.5")
        if self._rng.random() < 0.5:
            self._run("resume", "default")

    def _prune(self) -> None:
        self._run("prune", "--batches", "--hours", "0", "--force")

    def _inspect(self) -> None:
        self._run(*self._rng.choice(["status", "locks", "failed --by-cause"]).split())

    def _run(self, *arguments: str) -> dict[str, Any]:
        result = current_app.test_cli_runner().invoke(jobs_cli, [*arguments, "--json"], catch_exceptions=False)
        self._ledger.record_event("fault", kind=f"flask jobs {arguments[0]}", pids=[], computed=[])
        document: dict[str, Any] = json.loads(result.stdout or "{}")
        # A worker may take a job between the listing and the command.
        if result.exit_code and not any(map(document.get, ("unknown", "running"))):
            self.violations.append(
                f"`flask jobs {' '.join(arguments)}` exited with {result.exit_code}: {result.output}"
            )
        return document
