"""Async jobs of a worker share an event loop, so that a client that is made once serves all of them."""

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
    '''Answers from a task of its own, as pools and message brokers' clients do.'''

    questions = None

    async def ask(self, word):
        if self.questions is None:
            self.questions = asyncio.Queue()
            self.task = asyncio.create_task(self.serve())
        answer = asyncio.get_running_loop().create_future()
        await self.questions.put((word, answer))
        return await answer

    async def serve(self):
        while True:
            word, answer = await self.questions.get()
            answer.set_result(word.upper())
"""


@pytest.fixture
def run(jobs_shop: InProcessShop) -> Run:
    """Lets one worker run these coroutine functions, each as a job, and gives what they have noted."""

    def run(*bodies: Body) -> list[str]:
        for number, body in enumerate(bodies):
            jobs_shop.jobs.dispatch(jobs_shop.jobs.task(f"body-{number}", max_attempts=1)(calling(body))())
        jobs_shop.work()
        assert not jobs_shop.driver().failed()
        return jobs_shop.noted

    return run


def calling(body: Body) -> Body:
    async def job() -> None:
        await body()

    job.__qualname__ = f"job_{id(body)}"  # functions of one name would take each other's place
    return job


class Echo(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(line)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True  # a client that is not closed must not keep the test from its end


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(("127.0.0.1", 0), Echo) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_the_connection_of_a_client_serves_all_jobs(run: Run, server: Server) -> None:
    streams: list[Any] = []

    async def ask() -> None:
        if not streams:
            streams.extend(await asyncio.open_connection(*server.server_address))
        streams[1].write(b"hello\n")
        note((await streams[0].readline()).decode().strip())

    async def leave() -> None:
        streams[1].close()
        await streams[1].wait_closed()

    assert run(ask, ask, ask, leave) == ["hello", "hello", "hello"]


def test_the_tasks_of_a_clients_package_go_on(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / "pool_of_a_package.py").write_text(POOL)
    monkeypatch.syspath_prepend(folder)
    from pool_of_a_package import Pool  # type: ignore[import-not-found]

    pool = Pool()

    async def ask() -> None:
        note(await asyncio.wait_for(pool.ask("hello"), 5))

    assert run(ask, ask) == ["HELLO", "HELLO"]


def test_what_a_job_leaves_running_has_ended_before_the_next_job(run: Run) -> None:
    ended: list[str] = []

    async def forgotten() -> None:
        try:
            await asyncio.sleep(30)
        finally:
            ended.append("task")

    async def numbers() -> AsyncIterator[int]:
        try:
            yield 1
            yield 2
        finally:
            await asyncio.sleep(0)
            ended.append("generator")

    def in_a_thread() -> None:
        time.sleep(0.05)
        ended.append("thread")

    kept: list[object] = []

    async def leave() -> None:
        kept.append(asyncio.create_task(forgotten()))
        asyncio.get_running_loop().run_in_executor(None, in_a_thread)
        async for _ in numbers():
            break

    async def look() -> None:
        note(" ".join(sorted(ended)))

    assert run(leave, look) == ["generator task thread"]


def test_a_job_that_leaves_signal_handlers_takes_them_along(run: Run) -> None:
    async def leave() -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, note, "of the first job")

    async def look() -> None:
        note(str(signal.getsignal(signal.SIGUSR2) is signal.SIG_DFL))

    assert run(leave, look) == ["True"]


def test_a_job_that_breaks_the_loop_spoils_no_other(jobs_shop: InProcessShop) -> None:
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
