"""A task's job that is dropped unused causes a warning if that is certainly a mistake, and else a log line."""

import threading
import warnings
from contextlib import nullcontext

import pytest

from flask_jobs import current_job
from tests.support.stores import wait_for_ever, wake

MISTAKES = {
    "returned": lambda task: task("Ada"),
    "collected": lambda task: [task(name="Ada")].clear(),
    "printed": lambda task: str(task("Ada")),
}

USES = {
    "dispatch": lambda jobs, task: jobs.dispatch(task("Ada")),
    "dispatch_many": lambda jobs, task: jobs.dispatch_many(map(task, "ab")),
    "chain": lambda jobs, task: jobs.chain([task("a"), task("b")], catch=task("c")),
    "batch": lambda jobs, task: jobs.batch([task("a")], then=task("b")).add([task("c")]),
    "empty chain": lambda jobs, task: jobs.chain([], catch=task("a")),
    "empty batch": lambda jobs, task: jobs.batch([], then=task("a"), catch=task("b")),
    "handle": lambda jobs, task: task("Ada").handle(),
    "run": lambda jobs, task: jobs.run(task("Ada")),
    "assertion": lambda jobs, task: jobs.fake_queue().assert_not_pushed(task("Ada")),
}


@pytest.fixture
def store():
    return "fake"


@pytest.fixture
def remind(jobs):
    @jobs.task("remind")
    def remind(name="Bo"): ...

    return remind


@pytest.fixture
def caught():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield caught


@pytest.mark.parametrize("mistake", MISTAKES)
@pytest.mark.parametrize("place", ["request", "job", "step", "command", "script"])
def test_an_unused_job_is_logged_once_with_its_place(shop, jobs, remind, caught, caplog, place, mistake):
    def forget():
        MISTAKES[mistake](remind)
        MISTAKES[mistake](remind)

    match place:
        case "job":
            jobs.run(jobs.task("outer")(forget)())
        case "step":
            jobs.run(jobs.task("outer")(lambda: current_job.step("forget", forget))())
        case "command":
            shop.app.testing = False
            shop.app.test_cli_runner().invoke(shop.app.cli.command("forget")(forget))
        case _:
            shop.app.testing = place == "request"
            with shop.app.test_request_context() if place == "request" else nullcontext():
                forget()

    (line,) = [line for line in caplog.messages if line.endswith("[unused-job]")]
    assert line.startswith(f"{__file__}:{MISTAKES[mistake].__code__.co_firstlineno}: ")
    assert "Write jobs.dispatch(remind(...))" in line
    assert caught == []


@pytest.mark.parametrize("place", ["test", "thread"])
def test_a_bare_call_warns_at_its_line(remind, caught, place):
    def forget():
        for _ in range(100):  # enough for the interpreter to specialise the call
            remind("Ada")

    if place == "thread":
        (thread := threading.Thread(target=forget)).start()
        thread.join()
    else:
        forget()

    expected = RuntimeWarning, __file__, forget.__code__.co_firstlineno + 2
    assert [(each.category, each.filename, each.lineno) for each in caught] == [expected] * 100


def test_a_statement_that_keeps_its_jobs_does_not_warn(remind, caught):
    found = []
    found.extend(map(remind, "ab"))
    found.pop()

    assert caught == []


def test_a_task_that_is_also_a_command_warns(shop, remind, caught):
    shop.app.test_cli_runner().invoke(shop.app.cli.command("remind")(remind))

    assert [warning.category for warning in caught] == [RuntimeWarning]


@pytest.mark.parametrize("use", USES)
def test_a_job_that_is_used_does_not_warn(shop, jobs, remind, caught, caplog, use):
    with shop.app.test_request_context():
        USES[use](jobs, remind)

    assert caught == []
    assert "unused-job" not in caplog.text


def test_a_test_may_inspect_a_job(remind, caught, caplog):
    assert (remind("Ada").tags(), caught, caplog.text) == ((), [], "")


def test_a_replay_or_a_pause_may_drop_the_job_of_a_step(jobs, remind, caught, caplog):
    @jobs.task("outer")
    def outer():
        later = remind("later")
        current_job.step("now", jobs.dispatch, remind("now"))
        wait_for_ever()
        current_job.step("later", jobs.dispatch, later)

    wake(jobs, jobs.dispatch(outer()), 2)

    assert caught == []
    assert "unused-job" not in caplog.text
