"""Runs the app of the guide to calling APIs against a loopback API that enforces a limit."""

import json
import os
import runpy
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.docs.pages import ROOT, python_blocks

# The guide advises staying a little below the provider's limit, and allows itself 20 calls a second.
CALLS_PER_SECOND = 25


class Translator(ThreadingHTTPServer):
    """Translates into upper case. It does not answer the text "wait" until `may_answer` is set."""

    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.is_down = False
        self.may_answer, self.is_waiting = threading.Event(), threading.Event()
        self.responses = Counter()
        self._calls_by_second = Counter()
        self._must_refuse = False
        self._lock = threading.Lock()

    def refuse_next_call(self):
        """Act as if another client had used up the limit."""
        self._must_refuse = True

    def choose_status(self):
        """Return the status of the next response, or None to close the connection without one."""
        with self._lock:
            second = int(time.time())
            self._calls_by_second[second] += 1
            is_refused, self._must_refuse = self._must_refuse or self._calls_by_second[second] > CALLS_PER_SECOND, False
            status = None if self.is_down else 429 if is_refused else 200
            self.responses[status] += 1
            return status

    def handle_error(self, request, client_address):
        """Ignore clients that have hung up, as cancelled calls do."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        text = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"]
        if (status := self.server.choose_status()) is None:
            self.close_connection = True
            return
        if text == "wait":
            self.server.is_waiting.set()
            self.server.may_answer.wait()
        body = json.dumps({"text": text.upper()}).encode()
        self.send_response(status)
        if status == 429:
            self.send_header("Retry-After", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextmanager
def running_guide(folder, monkeypatch, *, workers):
    """Yield the names in the guide's `app.py` and the API, while threaded workers run. They log to `workers.log`."""
    with ExitStack() as stack:
        api = stack.enter_context(Translator())
        threading.Thread(target=api.serve_forever, daemon=True).start()
        stack.callback(api.shutdown)
        monkeypatch.setenv("FLASK_TRANSLATOR_URL", f"http://127.0.0.1:{api.server_port}")
        monkeypatch.setenv("FLASK_SQLALCHEMY_DATABASE_URI", f"sqlite:///{folder}/documents.sqlite")
        (folder / "app.py").write_text("\n\n".join(python_blocks(ROOT / "docs/guides/calling-apis.md")))
        names = runpy.run_path(str(folder / "app.py"), run_name="guide")
        stack.callback(_close, names)
        log = stack.enter_context((folder / "workers.log").open("a"))
        # httpx rejects the empty file of certificates that the test suite selects.
        environment = {name: value for name, value in os.environ.items() if name != "SSL_CERT_FILE"}
        for _ in range(workers):
            command = [sys.executable, "-m", "flask", "jobs", "work", "--threads=4", "--backoff=1"]
            worker = stack.enter_context(subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log))
            stack.callback(worker.terminate)
        stack.callback(api.may_answer.set)
        yield names, api


def _close(names):
    with names["app"].app_context():
        names["jobs"].close()
        names["db"].engine.dispose()
