"""A worker's async jobs share one event loop, so they can reuse a client."""

from __future__ import annotations

import asyncio
import signal
import socketserver
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.apps import InProcessShop, note

Body = Callable[[], Awaitable[None]]
Run = Callable[..., list[str]]

POOL = """
import asyncio

class Pool:
    '''Replies from a background task, like connection pools and broker clients.'''

    requests = None

    async def request(self, word):
        if self.requests is None:
            self.requests = asyncio.Queue()
            self.task = asyncio.create_task(self.serve())
        reply = asyncio.get_running_loop().create_future()
        await self.requests.put((word, reply))
        return await reply

    async def serve(self):
        while True:
            word, reply = await self.requests.get()
            reply.set_result(word.upper())
"""


@pytest.fixture
def run(jobs_shop: InProcessShop) -> Run:
    """A function that runs coroutine functions as jobs on one worker and returns what they recorded."""

    def run(*bodies: Body) -> list[str]:
        for number, body in enumerate(bodies):
            jobs_shop.jobs.dispatch(jobs_shop.jobs.task(f"body-{number}", max_attempts=1)(as_job(body))())
        jobs_shop.work()
        assert not jobs_shop.driver().failed()
        return jobs_shop.noted

    return run


def as_job(body: Body) -> Body:
    async def job() -> None:
        await body()

    job.__qualname__ = f"job_{id(body)}"  # functions with the same name would replace each other
    return job


class Echo(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(line)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True  # an unclosed client must not block teardown


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(("127.0.0.1", 0), Echo) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_client_connection_is_reused_across_jobs(run: Run, server: Server) -> None:
    streams: list[Any] = []

    async def send() -> None:
        if not streams:
            streams.extend(await asyncio.open_connection(*server.server_address))
        streams[1].write(b"hello\n")
        note((await streams[0].readline()).decode().strip())

    async def leave() -> None:
        streams[1].close()
        await streams[1].wait_closed()

    assert run(send, send, send, leave) == ["hello", "hello", "hello"]


def test_background_tasks_of_installed_packages_survive_between_jobs(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / "pool_of_a_package.py").write_text(POOL)
    monkeypatch.syspath_prepend(folder)
    from pool_of_a_package import Pool  # type: ignore[import-not-found]

    pool = Pool()

    async def send() -> None:
        note(await asyncio.wait_for(pool.request("hello"), 5))

    assert run(send, send) == ["HELLO", "HELLO"]


def test_leftover_tasks_generators_and_threads_finish_before_the_next_job(run: Run) -> None:
    finished: list[str] = []

    async def forgotten() -> None:
        try:
            await asyncio.sleep(30)
        finally:
            finished.append("task")

    async def numbers() -> AsyncIterator[int]:
        try:
            yield 1
            yield 2
        finally:
            await asyncio.sleep(0)
            finished.append("generator")

    def in_a_thread() -> None:
        time.sleep(0.05)
        finished.append("thread")

    kept: list[object] = []

    async def leave() -> None:
        kept.append(asyncio.create_task(forgotten()))
        asyncio.get_running_loop().run_in_executor(None, in_a_thread)
        async for _ in numbers():
            break

    async def check() -> None:
        note(" ".join(sorted(finished)))

    assert run(leave, check) == ["generator task thread"]


def test_signal_handlers_added_by_a_job_are_removed_afterwards(run: Run) -> None:
    async def leave() -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, note, "of the first job")

    async def check() -> None:
        note(str(signal.getsignal(signal.SIGUSR2) is signal.SIG_DFL))

    assert run(leave, check) == ["True"]


def test_job_that_breaks_the_loop_does_not_affect_other_jobs(jobs_shop: InProcessShop) -> None:
    @jobs_shop.jobs.task("stop", max_attempts=1)
    async def stop() -> None:
        asyncio.get_running_loop().stop()
        await asyncio.sleep(30)

    @jobs_shop.jobs.task("close", max_attempts=1)
    def close() -> None:
        asyncio.get_event_loop_policy().get_event_loop().close()

    @jobs_shop.jobs.task("after")
    async def after() -> None:
        note("after")

    jobs_shop.jobs.dispatch_many([stop(), after(), close(), after()])
    jobs_shop.work()

    assert jobs_shop.noted == ["after", "after"]
    assert [failed.name for failed in jobs_shop.driver().failed()] == ["stop"]
