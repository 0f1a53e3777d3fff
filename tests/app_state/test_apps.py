from __future__ import annotations

import contextvars
import gc
import os
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, current_app

from flask_jobs import CapabilityMissing, ConfigurationError, Job, Jobs, PushFailed, Status, job_processed
from flask_jobs._internal.ids import new_id
from flask_jobs.driver import Driver
from flask_jobs.driver.envelope import Envelope, Key, Ties
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.memory.driver import MemoryDriver
from tests.factory_app import create_app, ledger
from tests.factory_app.billing.work import Bill, Customer, Flaky, Mark
from tests.factory_app.extensions import db, jobs
from tests.support.apps import worker

ROOT = Path(__file__).parent.parent.parent
Make = Callable[..., Flask]


@pytest.fixture
def make_app(tmp_path: Path) -> Iterator[Make]:
    apps: list[Flask] = []

    def make(**config: Any) -> Flask:
        folder = tmp_path / f"app{len(apps)}"
        folder.mkdir()
        apps.append(create_app(str(folder), **config))
        with apps[-1].app_context():
            db.create_all()
            db.session.add(Customer(id=7, name="Ada"))
            db.session.commit()
        return apps[-1]

    yield make
    for app in apps:
        close(app)


def close(app: Flask) -> None:
    app.extensions["flask_jobs"].connections.close()
    with app.app_context():
        db.engine.dispose()


def marks(app: Flask) -> list[str]:
    return [word for kind, word in ledger(app) if kind == "mark"]


@pytest.mark.parametrize(
    ("config", "link"),
    [
        ({"SERVER_NAME": "shop.example"}, "http://shop.example/bills/7"),
        ({"SERVER_NAME": "shop.example", "PREFERRED_URL_SCHEME": "https"}, "https://shop.example/bills/7"),
        ({"JOBS_BASE_URL": "https://pay.example"}, "https://pay.example/bills/7"),
        ({"JOBS_BASE_URL": "https://pay.example:8443/eu/"}, "https://pay.example:8443/eu/bills/7"),
        ({"SERVER_NAME": "shop.example", "JOBS_BASE_URL": "https://pay.example"}, "https://pay.example/bills/7"),
    ],
)
def test_job_can_use_config_session_templates_and_external_urls(
    make_app: Make, config: dict[str, str], link: str
) -> None:
    app = make_app(**config)
    with app.app_context():
        jobs.dispatch(Bill(db.session.get_one(Customer, 7)))

    worker(app).run()

    assert ledger(app) == [["bill", 1, "CHF", "Dear Ada, pay in CHF.", link, 1], ["teardown", "bill", None]]


@pytest.mark.parametrize("connection", ["database", "sync"])
def test_teardown_runs_once_per_attempt_before_the_job_processed_signal(make_app: Make, connection: str) -> None:
    app = make_app(SERVER_NAME="shop.example")
    order: list[object] = []

    def processed(sender: Flask, **details: Any) -> None:
        order.append(("processed", sender is app, ledger(app)[-1][0]))

    with job_processed.connected_to(processed), app.app_context():
        jobs.dispatch(Bill(db.session.get_one(Customer, 7)), connection=connection)
        if connection == "database":
            worker(app).run()

    assert order == [("processed", True, "teardown")]
    assert [entry[0] for entry in ledger(app)] == ["bill", "teardown"]


def test_teardown_runs_once_with_the_error_of_a_failed_attempt(make_app: Make) -> None:
    app = make_app()
    with app.app_context():
        jobs.dispatch(Flaky())

    worker(app).run()

    assert ledger(app) == [
        ["flaky", 1],
        ["teardown", "flaky 1", "ValueError"],
        ["flaky", 2],
        ["teardown", "flaky 2", None],
    ]


def test_dispatch_works_in_a_request_a_command_and_a_thread_with_app_context(make_app: Make) -> None:
    app = make_app(SERVER_NAME="shop.example")

    def in_a_thread() -> None:
        with app.app_context():
            jobs.dispatch(Mark("thread"))

    request = app.test_client().post("/bills/7").text
    command = app.test_cli_runner().invoke(args=["billing", "send", "7"]).output
    thread = threading.Thread(target=in_a_thread)
    thread.start()
    thread.join()
    worker(app).run()

    assert len(request) == len(command.strip()) == 36
    assert [entry[0] for entry in ledger(app)] == ["bill", "teardown", "bill", "teardown", "mark"]


def test_dispatch_outside_an_app_context_raises(make_app: Make) -> None:
    make_app()
    errors: list[BaseException] = []

    def in_a_thread() -> None:
        try:
            jobs.dispatch(Mark("lost"))
        except ConfigurationError as error:
            errors.append(error)

    thread = threading.Thread(target=in_a_thread)
    thread.start()
    thread.join()

    assert [str(error).partition(".")[0] for error in errors] == ["Working outside of an application context"]


@pytest.mark.ci
def test_worker_process_started_from_an_app_factory_runs_blueprint_jobs(make_app: Make) -> None:
    app = make_app()
    with app.app_context():
        jobs.dispatch(Bill(db.session.get_one(Customer, 7)))
        jobs.dispatch(Flaky())

    command = [sys.executable, "-m", "flask", "--app", "tests.factory_app:create_app_from_env"]
    done = subprocess.run(
        [*command, "jobs", "work", "--stop-when-empty"],
        cwd=ROOT,
        env={**os.environ, "SHOP_FOLDER": app.instance_path, "SHOP_SERVER_NAME": "shop.example"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    assert sorted(entry[0] for entry in ledger(app)) == ["bill", "flaky", "flaky", "teardown", "teardown", "teardown"]


def test_two_apps_sharing_an_extension_keep_their_jobs_separate(make_app: Make) -> None:
    apps = {"a": make_app(), "b": make_app()}
    barrier = threading.Barrier(8)

    def dispatch(number: int) -> None:
        barrier.wait(10)
        for iteration in range(8):
            for name in sorted(apps, reverse=bool((number + iteration) % 2)):
                with apps[name].test_request_context():
                    jobs.dispatch(Mark(f"{name} {number}.{iteration}"))

    threads = [threading.Thread(target=dispatch, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for app in apps.values():
        worker(app).run()

    for name, app in apps.items():
        assert sorted(marks(app)) == sorted(
            f"{name} {number}.{iteration}" for number in range(8) for iteration in range(8)
        )


def test_thread_with_a_copied_context_dispatches_to_that_contexts_app(make_app: Make) -> None:
    apps = {"a": make_app(), "b": make_app()}
    threads = []
    for name, app in apps.items():
        with app.app_context():
            run = contextvars.copy_context().run
            threads.append(threading.Thread(target=run, args=(jobs.dispatch, Mark(name))))
    with apps["b"].app_context():
        for thread in threads:
            thread.start()
            thread.join()
    for app in apps.values():
        worker(app).run()

    assert {name: marks(app) for name, app in apps.items()} == {"a": ["a"], "b": ["b"]}


def test_dispatch_uses_the_innermost_app_context(make_app: Make) -> None:
    a, b = make_app(), make_app()
    with a.app_context():
        db.session.add(Customer(name="waits"))
        with b.app_context():
            inner = jobs.dispatch(Mark("b"))
        outer = jobs.dispatch(Mark("a"))
        assert (inner.status, outer.status) == (Status.PUSHED, Status.DEFERRED)
        db.session.commit()
    for app in (a, b):
        worker(app).run()

    assert (marks(a), marks(b)) == (["a"], ["b"])


def test_fake_applies_only_to_its_own_app(make_app: Make) -> None:
    a, b = make_app(), make_app()
    with a.app_context(), jobs.fake() as queue:
        jobs.dispatch(Mark("a"))
        with b.app_context():
            jobs.dispatch(Mark("b"))
    worker(b).run()

    queue.assert_count(1)
    assert marks(b) == ["b"]


@pytest.mark.ci
def test_unreferenced_apps_are_garbage_collected(tmp_path: Path) -> None:
    dropped: list[weakref.ref[Flask]] = []
    connections = {"database": {"url": f"sqlite:///{tmp_path}/jobs.db"}}

    def build(number: int) -> None:
        app = create_app(str(tmp_path), JOBS_CONNECTIONS=connections, SQLALCHEMY_DATABASE_URI="sqlite://")
        with app.test_request_context():
            db.session.execute(db.text("SELECT 1"))
            if number % 10 == 0:
                jobs.dispatch(Mark("x"))
                jobs.dispatch(Mark("y"), connection="sync")
                with jobs.fake() as queue:
                    jobs.dispatch(Mark("z"))
                    queue.drain()
        close(app)
        dropped.append(weakref.ref(app))

    for number in range(200):
        build(number)
    gc.collect()

    assert [ref for ref in dropped if ref() is not None] == []


def test_signal_sender_is_the_real_app_object(make_app: Make) -> None:
    app = make_app()
    seen: list[Flask] = []

    def processed(sender: Flask, **details: Any) -> None:
        seen.append(sender)

    with app.app_context(), job_processed.connected_to(processed, current_app._get_current_object()):  # type: ignore[attr-defined]
        jobs.dispatch(Mark("x"), connection="sync")

    assert seen == [app]


@pytest.mark.parametrize("factory", [lambda settings, surroundings: None, "mail", MemoryDriver])
def test_extend_rejects_an_invalid_driver_factory(factory: Any) -> None:
    with pytest.raises(ConfigurationError, match=r"The factory of driver .mail. is .* must be callable"):
        Jobs().extend("mail", factory)


def test_database_name_used_as_a_driver_suggests_the_database_driver() -> None:
    app = Flask("shop")
    app.config.update(SECRET_KEY="not a secret", JOBS_CONNECTIONS={"main": {"driver": "postgresql"}})

    with pytest.raises(ConfigurationError, match=r"no driver 'postgresql'.*PostgreSQL.* have the driver 'database'"):
        Jobs(app)


class Keyless:
    """A factory for a stub driver without unique key support. It must never receive a job."""

    keys: frozenset[str] = frozenset()

    def __call__(self, *_: object) -> Driver:
        driver: Driver = type("KeylessDriver", (Driver,), dict.fromkeys(Driver.__abstractmethods__))()
        return driver


def test_unique_job_is_rejected_by_a_driver_without_unique_keys() -> None:
    class Alone(Job):
        unique = True

        def handle(self) -> None: ...

    own = Jobs()
    own.register("alone")(Alone)
    own.extend("keyless", Keyless())
    app = Flask("keyless")
    app.config.update(SECRET_KEY="x", JOBS_DEFAULT="plain", JOBS_CONNECTIONS={"plain": {"driver": "keyless"}})
    own.init_app(app)
    lost = Push(Envelope(new_id(), "alone", "default", "", ties=Ties(key=Key("digest", "alone"))))
    failure = PushFailed("lost", packages=[lost], ids=[lost.envelope.id], causes=[])

    with app.app_context():
        for push in (lambda: own.dispatch(Alone()), lambda: own.push_again(failure)):
            with pytest.raises(CapabilityMissing, match="'plain' does not support unique jobs"):
                push()
