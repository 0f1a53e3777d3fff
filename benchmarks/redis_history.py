"""Measures what a full history costs Redis. Run it with the URL of an otherwise idle server."""

from __future__ import annotations

import sys
import uuid
from typing import Any

import redis
from flask import Flask

from flask_jobs import Jobs

JOBS, SEARCHES = 100_000, 200


def main(url: str) -> None:
    """Print the history's size, and the server's CPU time for one `find_jobs`."""
    client: Any = redis.Redis.from_url(url)
    app, prefix = Flask(__name__), f"bench-{uuid.uuid4().hex}"
    app.config.update(
        SECRET_KEY="bench", JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": {"url": url, "prefix": prefix}}
    )
    jobs = Jobs(app)
    task = jobs.task("mail.send", tags=lambda number: [f"order:{number}"])(lambda number: None)

    def read_cpu_seconds() -> float:
        used = client.info("cpu")
        return float(used["used_cpu_user"] + used["used_cpu_sys"])

    try:
        with app.app_context():
            driver: Any = jobs.driver()
            for first in range(0, JOBS, 100):
                driver.cancel_many([sent.id for sent in jobs.dispatch_many(map(task, range(first, first + 100)))])
            before = read_cpu_seconds()
            for number in range(0, JOBS, JOBS // SEARCHES):
                assert len(list(jobs.find_jobs(tag=f"order:{number}"))) == 1
            seconds = (read_cpu_seconds() - before) / SEARCHES
        size = client.memory_usage(f"{{{prefix}:redis}}:history", samples=0)
        print(f"{JOBS:,} outcomes take {size / 1e6:.1f} MB. One search takes {seconds * 1e3:.1f} ms of CPU time.")
    finally:
        for key in client.scan_iter(f"*{prefix}*"):
            client.unlink(key)


if __name__ == "__main__":
    main(sys.argv[1])
