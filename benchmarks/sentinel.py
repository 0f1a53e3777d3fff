"""Measures what waiting for the replicas costs a dispatch behind Sentinel: `python -m benchmarks.sentinel`.

It starts its own servers, and needs `redis-server` and a C compiler on the PATH.
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import redis
from flask import Flask

from flask_jobs import Jobs

from .shop.network import open_proxy

LATENCIES = (0.0, 0.001)
REPLICAS = 2
DISPATCHES = 3_000


def main() -> None:
    """Print the median time of a dispatch with and without `wait_for_replicas`, for each latency to the replicas."""
    for latency in LATENCIES:
        with ExitStack() as stack:
            url = start_deployment(stack, latency)
            waiting, not_waiting = measure(url)
        print(
            f"{latency * 1e3:g} ms to the replicas: {waiting * 1e3:.2f} ms per dispatch, "
            f"{not_waiting * 1e3:.2f} ms without waiting"
        )


def measure(url: str) -> list[float]:
    """Return the median seconds per dispatch with the option on and off. The two take turns."""
    dispatchers = [create_dispatcher(url, wait_for_replicas=is_on) for is_on in (True, False)]
    rounds = [[dispatch() for dispatch in dispatchers] for _ in range(DISPATCHES)]
    return [statistics.median(seconds) for seconds in zip(*rounds, strict=True)]


def create_dispatcher(url: str, *, wait_for_replicas: bool) -> Callable[[], float]:
    """Return a function that dispatches one job and returns the seconds that it took."""
    app = Flask(__name__)
    connection = {"url": url, "wait_for_replicas": wait_for_replicas}
    app.config.update(SECRET_KEY="bench", JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": connection})
    jobs = Jobs(app)
    task = jobs.task("mail.send")(lambda: None)

    def dispatch() -> float:
        with app.app_context():
            began = time.perf_counter()
            jobs.dispatch(task())
            return time.perf_counter() - began

    return dispatch


def start_deployment(stack: ExitStack, latency: float) -> str:
    """Start a primary, replicas whose round trips to it take `latency` seconds longer, and a Sentinel."""
    primary = start_server(stack, "repl-diskless-sync-delay 0")
    source = primary
    if latency:
        source = stack.enter_context(open_proxy(f"redis://127.0.0.1:{primary}", primary, latency)).port
    for _ in range(REPLICAS):
        start_server(stack, f"replicaof 127.0.0.1 {source}")
    client: Any = stack.enter_context(redis.Redis("127.0.0.1", primary))
    wait_until(lambda: client.incr("probe") and client.wait(REPLICAS, 100) == REPLICAS)
    # After the failover timeout, the Sentinel would make the replicas bypass the proxy.
    settings = f"sentinel monitor bench 127.0.0.1 {primary} 1\nsentinel failover-timeout bench 3600000"
    port = start_server(stack, settings, "--sentinel")
    sentinel: Any = stack.enter_context(redis.Redis("127.0.0.1", port))
    wait_until(lambda: [each["master-link-status"] for each in sentinel.sentinel_slaves("bench")] == ["ok"] * REPLICAS)
    return f"redis+sentinel://127.0.0.1:{port}/bench/0"


def start_server(stack: ExitStack, settings: str, *options: str) -> int:
    """Start a server that runs until the stack closes, and return its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port: int = free.getsockname()[1]
    folder = Path(stack.enter_context(TemporaryDirectory(prefix="bench-")))
    configuration = folder / "redis.conf"
    configuration.write_text(f"port {port}\nbind 127.0.0.1\ndir {folder}\n{settings}\n")
    process = subprocess.Popen(["redis-server", configuration, *options], stdout=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.kill)
    with redis.Redis("127.0.0.1", port) as client:
        wait_until(client.ping)
    return port


def wait_until(condition: Callable[[], object]) -> None:
    """Poll for up to half a minute, while the servers start."""
    for _ in range(300):
        with suppress(redis.ConnectionError):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError("The servers did not become ready.")


if __name__ == "__main__":
    main()
