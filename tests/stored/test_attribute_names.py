"""Pins the attribute names that the library reads from job classes and their instances.

Any other name may be an application's own field, constant or method. A release that starts to read one changes the
meaning of existing programs, so do not add a name here.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs import Access, Job, WithoutOverlapping, current_job
from flask_jobs.cli import jobs_cli
from tests.support.apps import InProcessShop

METHODS = {"handle", "middleware", "failed", "tags", "display_name", "unique_id", "partition_key"}
OPTIONS = {
    *("max_attempts", "max_exceptions", "max_releases", "max_interruptions", "backoff", "retry_until"),
    *("timeout", "fail_on_timeout", "prefetch", "queue", "connection", "after_commit", "delete_when_missing"),
    *("unique", "unique_for", "partition_stops", "version", "sensitive", "expires", "keep_result", "atomic"),
}
# Looked up to recognize a Pydantic model, and by `inspect.signature`. Neither changes how another class is treated.
PROBES = {"model_construct", "_partialmethod"}


@pytest.fixture
def names() -> set[str]:
    return set()


@pytest.fixture
def observed(names: set[str]) -> type[Job]:
    """A base class that records every attribute looked up on its subclasses and their instances, even a missing one."""

    class Recording(type):
        def __getattribute__(cls, name: str) -> Any:
            names.add(name)
            return super().__getattribute__(name)

    class Attributes(dict[str, Any]):
        def __contains__(self, name: Any) -> bool:
            names.add(name)
            return super().__contains__(name)

    class Observed(Job, metaclass=Recording):
        def __new__(cls) -> Observed:
            job = super().__new__(cls)
            job.__dict__ = Attributes()
            return job

        def __getattribute__(self, name: str) -> Any:
            names.add(name)
            return super().__getattribute__(name)

    return Observed


@pytest.fixture(autouse=True)
def record_static_lookups(monkeypatch: pytest.MonkeyPatch, observed: type[Job], names: set[str]) -> None:
    """`inspect.getattr_static` bypasses `__getattribute__`."""
    original = inspect.getattr_static

    def getattr_static(owner: Any, name: str, *default: Any) -> Any:
        if isinstance(owner, observed) or (isinstance(owner, type) and issubclass(owner, observed)):
            names.add(name)
        return original(owner, name, *default)

    monkeypatch.setattr(inspect, "getattr_static", getattr_static)


def test_the_library_reads_only_the_known_attributes_of_a_job(
    open_shop: Callable[..., InProcessShop], observed: type[Job], names: set[str]
) -> None:
    shop = open_shop()
    jobs = shop.jobs
    shop.app.register_blueprint(jobs.dashboard(authorize=lambda: Access("ada", "act")), url_prefix="/ops")

    def run(*words: str) -> None:
        result = shop.app.test_cli_runner().invoke(jobs_cli, words)
        assert result.exit_code == 0, result.output

    def define(name: str, **members: object) -> type[Job]:
        return jobs.register(name)(type(observed)(name, (observed,), {"handle": lambda self: None, **members}))

    plain = define("plain")
    failing = define("failing", max_attempts=2, backoff=0, handle=lambda self: 1 / 0, failed=lambda self, error: None)
    ordered = define("ordered", unique=True, partition_key=lambda self: 1, tags=lambda self: ["tag"], expires=3600)
    recorded = define("recorded", keep_result=60, atomic=True, handle=lambda self: current_job.step("step", int))
    locked = define("locked", middleware=lambda self: [WithoutOverlapping()], display_name=lambda self: "locked")
    jobs.schedule("0 0 1 1 *", job=plain)

    with shop.context():
        failure, _, result, _ = jobs.dispatch_many([failing(), ordered(), recorded(), locked()])
        waiting = jobs.dispatch(plain(), delay=3600)
        jobs.chain([plain(), plain()], catch=plain())
        jobs.batch([plain()], then=plain())
        jobs.dispatch(plain(), connection="sync")
        jobs.run(recorded(), resume=True).assert_done()
        with jobs.fake() as queue:
            jobs.dispatch(plain())
            queue.drain()
        run("check")
        run("dispatch", "plain")
        run("work", "--once")
        while jobs.work_one():
            pass
        assert jobs.find_job(result, of=recorded).value == 0
        for words in (["status"], ["list"], ["failed"], ["schedules"], ["show", failure.id], ["show", waiting.id]):
            run(*words)
        for page in ("", "queues/default", "failures", "schedules", "search?q=plain", f"jobs/{failure.id}"):
            assert shop.app.test_client().get(f"/ops/{page}", follow_redirects=True).status_code == 200, page
        run("retry", failure.id)
        jobs.cancel(waiting)

    assert {name for name in names - PROBES if not name.startswith("__")} == METHODS | OPTIONS


def test_job_defines_no_other_attributes() -> None:
    assert {name for name in (*vars(Job), *Job.__annotations__) if not name.startswith("__")} == METHODS | OPTIONS
