"""Names from Celery and RQ fail with advice that works, and otherwise behave like any missing name."""

import copy
import pickle
import re
from typing import Any
from unittest import mock

import pytest

import flask_jobs
from flask_jobs import Dispatched, InvalidArgument, Jobs, current_job
from flask_jobs._internal.foreign_names import ADVICE
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop, note

ATTRIBUTES = [(place, name) for place in ("jobs", "task", "dispatched") for name in ADVICE[place]]


def add(a: int, b: int) -> int:
    note(f"{a}+{b}")
    return a + b


@pytest.fixture
def names(jobs_shop: InProcessShop) -> dict[str, Any]:
    """The variables that the advice refers to."""
    task = jobs_shop.jobs.task("add", keep_result=60)(add)
    with jobs_shop.context():
        result = jobs_shop.jobs.dispatch(task(1, 2))
    return {"jobs": jobs_shop.jobs, "task": task, "add": task, "dispatched": result, "result": result, "id": result.id}


def follow_advice(guess: str, names: dict[str, Any]) -> Any:
    """Evaluate the guess, and then the call that its error recommends."""
    with pytest.raises(AttributeError) as raised:
        eval(guess, names)
    [code] = re.findall(r"jobs\.\w+\(.*\)(?:\.\w+)?", str(raised.value))
    return eval(code.replace("(...)", "(1, 2)"), names)


@pytest.mark.parametrize(
    ("guess", "runs"),
    [
        *[(guess, 2) for guess in ("jobs.enqueue", "jobs.send_task", "add.delay", "add.apply_async")],
        *[(guess, 3) for guess in ("add.s", "add.si")],
        *[(guess, 0) for guess in ("jobs.revoke", "result.revoke")],
    ],
)
def test_the_advice_dispatches_or_cancels(jobs_shop: InProcessShop, names: dict, guess: str, runs: int) -> None:
    with jobs_shop.context():
        follow_advice(guess, names)
    jobs_shop.work()

    assert jobs_shop.noted == ["1+2"] * runs


def test_the_advice_delays_a_job(jobs_shop: InProcessShop, names: dict) -> None:
    with jobs_shop.context():
        assert follow_advice("jobs.enqueue_in", names)
        assert [names["jobs"].work_one() is None for _ in range(2)] == [False, True]


def test_the_advice_reads_the_state_and_the_result(jobs_shop: InProcessShop, names: dict) -> None:
    with jobs_shop.context():
        assert follow_advice("result.ready", names) is False
    jobs_shop.work()

    with jobs_shop.context():
        assert follow_advice("result.ready", names) is True
        assert follow_advice("result.state", names) == "done"
        assert follow_advice("result.get", names) == 3
        assert follow_advice("jobs.AsyncResult", names).value == 3
        assert follow_advice("add.AsyncResult", names).value == 3


def test_the_advice_schedules_a_task(jobs_shop: InProcessShop, names: dict) -> None:
    follow_advice("jobs.periodic", names)(jobs_shop.jobs.task("nightly")(lambda: None))

    assert "nightly: At 03:00" in jobs_shop.app.test_cli_runner().invoke(jobs_cli, ["schedules"]).output


def test_the_advice_retries_a_job_later(jobs_shop: InProcessShop, names: dict) -> None:
    with pytest.raises(AttributeError, match=r"current_job\.release\(60\)"):
        names["add"].retry(countdown=60)
    task = jobs_shop.jobs.task("later")(lambda: current_job.release(60))

    with jobs_shop.context():
        assert jobs_shop.jobs.run(task()).delay == 60


def test_the_advice_for_an_option_is_accepted(jobs_shop: InProcessShop) -> None:
    jobs = jobs_shop.jobs
    with pytest.raises(InvalidArgument, match=r"@jobs\.schedule\("):
        jobs.task("task", cron="0 3 * * *")
    with pytest.raises(InvalidArgument, match=r"middleware=\[ConcurrencyLimit\(key, limit\)\]"):
        jobs.task("task", concurrency=1)

    with jobs_shop.context():
        jobs.run(jobs.task("task", middleware=[flask_jobs.ConcurrencyLimit("key", 1)])(add)(1, 2)).assert_done()


def test_all_advice_names_existing_methods_classes_options_and_flags() -> None:
    text = " ".join(advice for rows in ADVICE.values() for advice in rows.values())
    flags = {flag for parameter in jobs_cli.commands["work"].params for flag in parameter.opts}

    assert {*re.findall(r"\bjobs\.(\w+)", text)} <= {*dir(Jobs)}
    assert {*re.findall(r"\b(?:[A-Z][a-z]+){2,}\b", text)} <= {*flask_jobs.__all__}
    assert {*re.findall(r"(?:Use|option) ([a-z_]+)[.,](?!\w)", text)} <= {*flask_jobs.TaskOptions.__annotations__}
    assert {*re.findall(r"--[a-z-]+", text)} <= flags
    assert flags.isdisjoint(ADVICE["flag"])


def test_a_beat_schedule_setting_only_warns(open_shop) -> None:
    shop = open_shop(JOBS_BEAT_SCHEDULE={"nightly": {"task": "add"}})

    result = shop.app.test_cli_runner().invoke(jobs_cli, ["check"])

    assert result.exit_code == 0
    assert "JOBS_BEAT_SCHEDULE is not a setting of flask_jobs. Put @jobs.schedule(" in result.output


@pytest.mark.parametrize("command", ["work", "serve"])
@pytest.mark.parametrize(
    ("flag", "advice"), [("-Q", "--queue"), ("-Qmail", "--queue"), ("--concurrency=4", "--processes"), ("-B", "Remove")]
)
def test_a_foreign_flag_is_a_usage_error_with_advice(
    jobs_shop: InProcessShop, command: str, flag: str, advice: str
) -> None:
    result = jobs_shop.app.test_cli_runner().invoke(jobs_cli, [command, flag])

    assert result.exit_code == 2
    assert advice in result.output


def test_the_names_remain_missing(names: dict) -> None:
    for place, name in ATTRIBUTES:
        instance = names[place]
        assert not hasattr(instance, name)
        assert name not in [*dir(instance), *dir(type(instance))]
        assert hasattr(mock.Mock(spec=type(instance)), name) == hasattr(mock.Mock(spec=object), name)


def test_a_name_can_be_patched_in(names: dict) -> None:
    with mock.patch.object(names["task"], "delay", create=True, return_value=7):
        assert names["task"].delay() == 7

    assert not hasattr(names["task"], "delay")


def test_copying_and_pickling_work(names: dict) -> None:
    result = names["result"]

    assert pickle.loads(pickle.dumps(result)) == copy.deepcopy(result) == result
    assert copy.copy(names["task"]).call is add
    assert copy.copy(names["jobs"]).registry is names["jobs"].registry


@pytest.mark.parametrize(("base", "name"), [(Jobs, "enqueue"), (flask_jobs.Task, "delay"), (Dispatched, "ready")])
@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_mixin_can_provide_a_name(base: type, name: str, is_dynamic: bool) -> None:
    mixin = type("Mixin", (), {"__getattr__": lambda self, name: 7} if is_dynamic else {name: 7})

    assert getattr(object.__new__(type("Own", (base, mixin), {})), name) == 7


@pytest.mark.parametrize("base", [Jobs, flask_jobs.Task, Dispatched])
@pytest.mark.parametrize("name", ["state", "enqueue", "own"])
def test_an_error_inside_a_property_is_not_masked(base: type, name: str) -> None:
    def broken(self: object) -> None:
        raise AttributeError("the real cause")

    with pytest.raises(AttributeError, match=r"^the real cause$") as raised:
        getattr(object.__new__(type("Own", (base,), {name: property(broken)})), name)

    assert raised.traceback[-1].name == "broken"


def test_a_failing_property_of_a_jobs_subclass_runs_once() -> None:
    calls = []

    class TenantJobs(Jobs):
        @property
        def tenant(self) -> str:
            calls.append("tenant")
            raise AttributeError("no tenant")

    assert not hasattr(TenantJobs(), "tenant")
    assert calls == ["tenant"]
