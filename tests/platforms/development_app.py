"""An app for `test_without_posix.py`. Run as a script, it uses the library the way a web process and its tests do."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
import time

from flask import Flask

from flask_jobs import Access, Jobs

jobs = Jobs()


@jobs.task("greet")
def greet(name: str) -> None:
    print(f"Hello, {name}", flush=True)


@jobs.task("greet-async")
async def greet_async() -> None:
    await asyncio.sleep(0)
    print("Hello, asyncio", flush=True)


@jobs.task("overrun", timeout=0.1, max_attempts=1)
def overrun() -> None:
    while True:
        time.sleep(0.01)


def _press_ctrl_c_repeatedly(presses: int) -> None:
    # Raised in-process, because Ctrl-C cannot be sent to a Windows process without a console.
    for _ in range(presses):
        signal.raise_signal(signal.SIGINT)
        time.sleep(2)  # presses within a second count as one


@jobs.task("wait")
def wait(step: float, presses: int) -> None:
    threading.Thread(target=_press_ctrl_c_repeatedly, args=(presses,), daemon=True).start()
    while True:
        time.sleep(step)


@jobs.task("press-ctrl-c")
def press_ctrl_c() -> None:
    signal.raise_signal(signal.SIGINT)
    print("Finished after Ctrl-C", flush=True)


if "SCHEDULE" in os.environ:
    jobs.schedule(every=1, timezone="Europe/Berlin")(press_ctrl_c)

app = Flask(__name__, instance_path=os.getcwd())
app.config["SECRET_KEY"] = "secret"
app.config.from_prefixed_env()
jobs.init_app(app)
app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ann", "act")), url_prefix="/ops")

if __name__ == "__main__":
    with app.app_context():
        jobs.dispatch(greet("sync"), connection="sync")
        with jobs.fake() as fake:
            jobs.dispatch(greet("fake"))
            fake.assert_pushed(greet)
        for job in (overrun(), greet("worker"), greet_async()):
            jobs.dispatch(job)
    print("Dashboard:", app.test_client().get("/ops/").status_code)
