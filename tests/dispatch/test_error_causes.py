"""The errors for common mistakes name their cause."""

from __future__ import annotations

import functools
import os
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, current_app
from flask_login import LoginManager, current_user

from flask_jobs import FakeQueue, InvalidArgument, Jobs, NoResult, UnserializableJob


@pytest.fixture
def jobs(tmp_path: Path) -> Iterator[Jobs]:
    app = Flask("shop", instance_path=str(tmp_path))
    app.config.update(SECRET_KEY="key", JOBS_DEFAULT="sync")
    LoginManager(app).user_loader(lambda user_id: None)
    extension = Jobs(app)
    with app.app_context():
        yield extension


def with_session(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: function("session", *args, **kwargs))


def test_a_missing_argument_points_to_the_decorator(jobs: Jobs) -> None:
    ship = jobs.task("ship")(with_session(lambda session, order: None))

    with pytest.raises(TypeError, match=r"'order'.*If a decorator supplies"):
        ship(1)
    with pytest.raises(TypeError, match=r"'session'.*If a decorator supplies"):
        ship(order=1)
    with pytest.raises(InvalidArgument, match="If a decorator supplies"):
        jobs.schedule("0 3 * * *")(ship)
    with pytest.raises(TypeError, match=r"too many positional arguments$"):
        ship(1, 2, 3)


def test_errors_of_a_task_on_a_method_say_that_it_is_not_bound(jobs: Jobs) -> None:
    class Mailer:
        @jobs.task("send")
        def send(self, to: str) -> None: ...

        def flush(self) -> None: ...

    mailer: Any = Mailer()

    with pytest.raises(TypeError, match=r"Mailer\.send is a method\. A task is not bound"):
        mailer.send("ada")
    with pytest.raises(UnserializableJob, match="A task is not bound"):
        jobs.dispatch(mailer.send(mailer, "ada"))
    with pytest.raises(InvalidArgument, match="A task is not bound"):
        jobs.task("flush")(mailer.flush)


def numbers() -> Iterator[int]:
    yield 1


async def async_numbers() -> AsyncIterator[int]:
    yield 1


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (numbers, "none of its code ran"),
        (async_numbers, "none of its code ran"),
        (lambda: (n for n in [1]), "Pass list"),
    ],
)
def test_a_generator_task_is_told_apart_from_one_that_returns_a_generator(
    jobs: Jobs, function: Any, message: str
) -> None:
    task = jobs.task("numbers", keep_result=60)(function)

    with jobs.fake():
        dispatched = jobs.dispatch(task())
        FakeQueue.drain()
        info = jobs.find_job(dispatched)

    assert info is not None
    assert message in str(info.error)


def test_an_anonymous_user_as_argument_says_that_nobody_is_logged_in(jobs: Jobs) -> None:
    export = jobs.task("export")(lambda user: None)

    with current_app.test_request_context(), pytest.raises(UnserializableJob, match="nobody is logged in"):
        jobs.dispatch(export(current_user))


def test_waiting_for_a_value_under_the_fake_gives_advice_that_works(jobs: Jobs) -> None:
    square = jobs.task("square", keep_result=60)(lambda number: number**2)

    def wait_for(job_id: str) -> object:
        info = jobs.find_job(job_id, wait=5)
        assert info is not None
        return info.value

    with jobs.fake():
        job_id = jobs.dispatch(square(3)).id
        with pytest.raises(NoResult, match=r"The fake runs nothing.*drain\(\).*'sync'"):
            wait_for(job_id)
        FakeQueue.drain()
        assert wait_for(job_id) == 9
    assert wait_for(jobs.dispatch(square(4)).id) == 16


def test_a_worker_with_another_key_says_that_all_need_the_same(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    jobs = Jobs()
    greet = jobs.task("greet")(lambda: None)
    web, worker = (Flask("shop", instance_path=str(tmp_path)) for _ in range(2))
    for app in (web, worker):
        app.secret_key = os.urandom(24)
        jobs.init_app(app)

    with web.app_context():
        jobs.dispatch(greet())
    with worker.app_context():
        jobs.work_one()

    assert "Every process needs the same SECRET_KEY" in caplog.text


def test_only_a_generator_task_warns_that_its_code_never_ran(jobs, caplog):
    @jobs.task("yields")
    def yields():
        yield

    jobs.run(jobs.task("returns")(lambda: (letter for letter in "ab"))()).assert_done()
    jobs.run(yields()).assert_done()

    assert caplog.text.count("[generator-task]") == 1
    assert "The task yields is a generator function" in caplog.text
