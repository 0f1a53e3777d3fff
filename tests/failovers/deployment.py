"""Runs the app's web processes and supervisors, sends requests, and reads the ledger."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from urllib.parse import urlencode

import psutil

from tests.chaos.ledger import Ledger, Line, Reader
from tests.support.processes import free_port, wait_until

ROOT = Path(__file__).parents[2]

THREADS = 7
"""Per worker. Up to four of them wait at a gate."""

TRAFFIC = {"mail": 20, "pay": 20, "book": 10, "export": 10}
"""The kinds of job that are dispatched all the time, and at most how many a second."""


_ROUTINE = re.compile(r"HTTP/1.1|succeeded|released|trying again|retrying")


class Deployment:
    """The app's processes. Each has a host name, which is also the name of a supervisor's own queue."""

    def __init__(self, folder: Path, stack: ExitStack, *, settings: dict, web_settings: dict) -> None:
        self.supervisors: list[str] = []
        self._folder = folder
        self._stack = stack
        self._settings = settings
        self._web_settings = web_settings
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._ports: dict[str, int] = {}
        self._clients: list[Future[None]] = []
        self._numbers = count()
        self._lines: list[Line] = []
        self._ledger = stack.enter_context(closing(Ledger(folder / "ledger")))
        self._reader = stack.enter_context(closing(Reader(folder / "ledger")))
        stack.callback(self._print_logs)

    def install(self) -> None:
        """Create the app's tables and the job tables."""
        assert self._start("install", ["install"], self._settings).wait(60) == 0, self.log("install")

    def start_supervisor(self, host: str) -> None:
        """Start `flask jobs work` with one worker process."""
        options = ["--queue", f"{host},default", "--threads", str(THREADS), "--sleep", "0.2"]
        self._processes[host] = self._start(host, ["jobs", "work", *options], self._settings)
        self.supervisors.append(host)

    def start_web(self, host: str) -> None:
        """Start `flask run`, and wait until it listens."""
        self._ports[host] = free_port()
        self._processes[host] = self._start(host, ["run", "--port", str(self._ports[host])], self._web_settings)
        self.wait_for(f"{host} to listen", lambda: _is_listening(self._ports[host]))

    def stop_supervisors(self) -> list[int]:
        """Stop them gracefully, and return their exit codes."""
        processes = [self._processes.pop(host) for host in self.supervisors]
        for process in processes:
            process.terminate()
        return [process.wait(60) for process in processes]

    def dispatch(self, kind: str, *, web: str = "web", **options: str) -> str:
        """Ask a web process to dispatch a job, record whether it was accepted, and return its label."""
        label = f"{kind}/{next(self._numbers)}"
        sent_at = time.monotonic()
        status, body = self._request(web, "POST", f"/{label}?{urlencode(options)}")
        assert status in (202, 503), f"{web} responded with {status} to {label}"
        event = "accepted" if status == 202 else "rejected"
        self._ledger.record_event(event, host=web, label=label, kind=kind, sent_at=sent_at, body=body)
        return label

    def in_background(self, client: Callable[[], object]) -> None:
        """Run a client in a thread. If it raises, so does the next wait."""
        future: Future[None] = Future()

        def run() -> None:
            try:
                client()
            except Exception as error:  # raised again in the test's thread
                future.set_exception(error)
            else:
                future.set_result(None)

        self._clients.append(future)
        threading.Thread(target=run, daemon=True).start()

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Dispatch the `TRAFFIC` during the block. Afterwards, wait for all pending requests."""
        stopping = threading.Event()

        def keep_dispatching(kind: str) -> None:
            while not stopping.wait(1 / TRAFFIC[kind]):
                self.dispatch(kind)

        for kind in TRAFFIC:
            self.in_background(lambda kind=kind: keep_dispatching(kind))
        try:
            yield
        finally:
            stopping.set()
        self.wait_for("the last responses", lambda: all(client.done() for client in self._clients))

    def open_gate(self, gate: str) -> None:
        """Let the jobs that wait at this gate continue."""
        (self._folder / gate).touch()

    def backlog(self) -> dict[str, int]:
        """Count the jobs that are still in the store, and the orders that are not paid."""
        status, body = self._request("web", "GET", f"/backlog/default,{','.join(self.supervisors)}")
        assert status == 200
        return json.loads(body)

    def events(self, *names: str, since: float = 0.0, **fields: object) -> list[Line]:
        """Return the ledger's events with one of these names and all these fields, in order."""
        self._lines += self._reader.new()
        named = (line for line in self._lines if line["event"] in names and line["at"] >= since)
        return [line for line in named if fields.items() <= line.items()]

    def log(self, host: str) -> str:
        """Return the output of this host's processes."""
        return (self._folder / f"{host}.log").read_text()

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for the condition, but fail as soon as a process exits or a client raises."""

        def check() -> object:
            is_met = condition()
            for host, process in self._processes.items():
                assert process.poll() is None, f"{host} has exited:\n{self.log(host)[-2_000:]}"
            for client in filter(Future.done, self._clients):
                client.result()
            return is_met

        wait_until(check, what=what, interval=0.05)

    def _request(self, web: str, method: str, path: str) -> tuple[int, str]:
        with closing(HTTPConnection("127.0.0.1", self._ports[web], timeout=180)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def _start(self, host: str, arguments: list[str], settings: dict) -> subprocess.Popen[bytes]:
        environment = {
            **os.environ,
            "SHOP_FOLDER": str(self._folder),
            "SHOP_HOST": host,
            "SHOP_SETTINGS": json.dumps(settings),
            "PYTHONUNBUFFERED": "1",
        }
        command = [sys.executable, "-m", "flask", "--app", "tests.failovers.app", *arguments]
        with (self._folder / f"{host}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=log, stderr=log)
        self._stack.callback(_kill_with_children, process)
        return process

    def _print_logs(self) -> None:
        """Pytest shows this if the test has failed."""
        for path in sorted(self._folder.glob("*.log")):
            unusual = [line for line in path.read_text().splitlines() if not _ROUTINE.search(line)]
            print(f"--- {path}", *unusual[-20:], sep="\n")


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _kill_with_children(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is not None:
        return
    children = psutil.Process(process.pid).children(recursive=True)
    process.kill()
    process.wait()
    for child in children:
        with suppress(psutil.NoSuchProcess):
            child.kill()
