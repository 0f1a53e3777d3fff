from __future__ import annotations

import datetime as dt
import json
import logging
import shutil
import sqlite3
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from flask import Flask
from sqlalchemy.orm import sessionmaker

from flask_jobs import (
    ConfigurationError,
    InvalidArgument,
    Job,
    Jobs,
    NotRegistered,
    PushFailed,
    Status,
    StoreRefused,
    UnreliableTestWarning,
    UnserializableJob,
    job_discarded,
    job_dispatched,
)
from flask_jobs.driver.stored import State
from tests.support.apps import Burst, InProcessShop, Note, Order, Ship

Open = Callable[..., InProcessShop]
TWO_CONNECTIONS = {"JOBS_CONNECTIONS": {"other": {"driver": "database", "url": None, "queue": "others"}}}


def file_connection(folder: Path, name: str, **more: object) -> dict[str, Any]:
    """Return the settings for a connection with its own database file."""
    return {name: {"driver": "database", "url": f"sqlite:///{folder / name}.db", **more}}


@contextmanager
def capture_signals(signal: Any) -> Iterator[list[dict[str, Any]]]:
    received: list[dict[str, Any]] = []

    def receiver(sender: object, **details: Any) -> None:
        received.append(details)

    with signal.connected_to(receiver):
        yield received


def nightly(day: str) -> None:
    pass


# Routing


def test_job_goes_to_the_default_connection_and_queue(jobs_shop: InProcessShop) -> None:
    result = jobs_shop.jobs.dispatch(Note("x"))

    assert result.status is Status.PUSHED
    stored = jobs_shop.driver().find(result.id)
    assert (stored.envelope.name, stored.envelope.queue) == ("note", "default")


@pytest.mark.parametrize(
    ("call", "class_value", "queue"),
    [(None, None, "others"), (None, "slow", "slow"), ("fast", "slow", "fast"), ("fast", None, "fast")],
)
def test_queue_precedence_is_call_then_class_then_connection(
    open_shop: Open, call: str | None, class_value: str | None, queue: str
) -> None:
    shop = open_shop(**TWO_CONNECTIONS)
    shop.jobs.register("routed")(type("Routed", (Job,), {"queue": class_value, "handle": lambda self: None}))
    job = shop.jobs.registry.job_class("routed")()

    with shop.context():
        result = shop.jobs.dispatch(job, connection="other", queue=call)

    assert shop.driver("other").find(result.id).envelope.queue == queue


@pytest.mark.parametrize(
    ("call", "class_value", "used"), [(None, None, "database"), (None, "one", "one"), ("two", "one", "two")]
)
def test_connection_precedence_is_call_then_class_then_default(
    open_shop: Open, tmp_path: Path, call: str | None, class_value: str | None, used: str
) -> None:
    shop = open_shop(JOBS_CONNECTIONS={**file_connection(tmp_path, "one"), **file_connection(tmp_path, "two")})
    shop.jobs.register("routed")(type("Routed", (Job,), {"connection": class_value, "handle": lambda self: None}))
    job = shop.jobs.registry.job_class("routed")()

    with shop.context():
        shop.jobs.dispatch(job, connection=call)

    sizes = {name: shop.driver(name).size("default").ready for name in ("database", "one", "two")}
    assert sizes == {"database": 0, "one": 0, "two": 0, used: 1}


def test_instance_attributes_set_queue_and_connection(open_shop: Open) -> None:
    shop = open_shop(**TWO_CONNECTIONS)
    job = Note("x")
    job.queue, job.connection = "mine", "other"

    with shop.context():
        result = shop.jobs.dispatch(job)

    assert shop.driver("other").find(result.id).envelope.queue == "mine"


@pytest.mark.parametrize(
    ("call", "class_value", "connection", "status"),
    [
        (None, None, True, Status.DEFERRED),
        (None, None, False, Status.PUSHED),
        (None, True, False, Status.DEFERRED),
        (None, False, True, Status.PUSHED),
        (True, False, False, Status.DEFERRED),
        (False, True, True, Status.PUSHED),
    ],
)
def test_after_commit_precedence_is_call_then_class_then_connection(
    open_shop: Open, tmp_path: Path, call: bool | None, class_value: bool | None, connection: bool, status: Status
) -> None:
    shop = open_shop(JOBS_CONNECTIONS=file_connection(tmp_path, "apart", after_commit=connection))
    shop.jobs.register("waiting")(type("Waiting", (Job,), {"after_commit": class_value, "handle": lambda self: None}))
    job = shop.jobs.registry.job_class("waiting")()

    with shop.context():
        shop.session.add(Order())
        result = shop.jobs.dispatch(job, connection="apart", after_commit=call)

        assert result.status is status


@pytest.mark.parametrize(
    ("call", "class_value", "status"), [(None, True, Status.PUSHED), (True, None, Status.DEFERRED)]
)
def test_read_only_transaction_defers_a_dispatch_only_if_after_commit_is_passed(
    each_shop: InProcessShop, call: bool | None, class_value: bool | None, status: Status
) -> None:
    each_shop.add_order()
    order = each_shop.session.scalars(sa.select(Order)).one()
    job = Ship(order)
    if class_value is not None:
        job.after_commit = class_value

    result = each_shop.jobs.dispatch(job, after_commit=call)

    assert result.status is status


def test_unknown_connection_error_lists_the_choices(jobs_shop: InProcessShop) -> None:
    with pytest.raises(InvalidArgument, match=r"no connection 'redsi'; the choices are database, redis, sync"):
        jobs_shop.jobs.dispatch(Note("x"), connection="redsi")


@pytest.mark.parametrize("queue", ["a:b", "a b", "", "ünï", "x" * 81, "a\n"])
def test_invalid_queue_name_is_rejected_before_touching_the_store(jobs_shop: InProcessShop, queue: str) -> None:
    jobs_shop.drop_job_tables()

    with pytest.raises(InvalidArgument, match="is not a valid queue name"):
        jobs_shop.jobs.dispatch(Note("x"), queue=queue)

    assert jobs_shop.rows("SELECT name FROM sqlite_master WHERE name LIKE 'flask_jobs%'") == []


# Delays and ordering


@pytest.mark.parametrize("delay", [90, 90.0, dt.timedelta(seconds=90)])
def test_delay_is_relative_to_dispatch_time(jobs_shop: InProcessShop, delay: Any) -> None:
    before = time.time()

    result = jobs_shop.jobs.dispatch(Note("x"), delay=delay)

    stored = jobs_shop.driver().find(result.id)
    assert stored.state is State.DELAYED
    assert before + 89.9 <= stored.due <= time.time() + 90.1


def test_aware_datetime_is_used_as_the_due_time(jobs_shop: InProcessShop) -> None:
    zone = dt.timezone(dt.timedelta(hours=5, minutes=45))
    when = dt.datetime(2099, 1, 31, 12, 0, tzinfo=zone)

    result = jobs_shop.jobs.dispatch(Note("x"), delay=when)

    assert jobs_shop.driver().find(result.id).due == pytest.approx(when.timestamp(), abs=0.01)


@pytest.mark.parametrize(
    ("delay", "message"),
    [
        (dt.datetime(2099, 1, 1), "without a time zone"),
        (-1, "0 or more"),
        (float("nan"), "finite"),
        (float("inf"), "finite"),
        (dt.timedelta(seconds=-1), "0 or more"),
        ("5", "delay must be a number of seconds or a timedelta, not str"),
        (True, "seconds or a timedelta, not bool"),
    ],
)
def test_invalid_delay_is_rejected(jobs_shop: InProcessShop, delay: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        jobs_shop.jobs.dispatch(Note("x"), delay=delay)

    assert jobs_shop.stored() == []


def test_job_dispatched_to_the_front_runs_first(jobs_shop: InProcessShop) -> None:
    for word in ("first", "second"):
        jobs_shop.jobs.dispatch(Note(word))
    jobs_shop.jobs.dispatch(Note("urgent"), front=True)

    jobs_shop.work()

    assert jobs_shop.noted == ["urgent", "first", "second"]


# Deduplication by id


def test_repeated_id_is_stored_and_signalled_once(jobs_shop: InProcessShop) -> None:
    job_id = uuid.uuid4()

    with capture_signals(job_dispatched) as received:
        results = [jobs_shop.jobs.dispatch(Note("x"), id=value) for value in (job_id, str(job_id).upper())]

    assert [result.id for result in results] == [str(job_id)] * 2
    assert all(result.status is Status.PUSHED and result for result in results)
    assert jobs_shop.stored() == ["note"]
    assert len(received) == 1


def test_id_is_still_deduplicated_after_the_job_finishes(jobs_shop: InProcessShop) -> None:
    job_id = uuid.uuid4()
    jobs_shop.jobs.dispatch(Note("x"), id=job_id)
    jobs_shop.work()

    jobs_shop.jobs.dispatch(Note("x"), id=job_id)
    jobs_shop.work()

    assert jobs_shop.noted == ["x"]


def test_repeated_id_in_a_transaction_is_not_stored_or_signalled_again(each_shop: InProcessShop) -> None:
    job_id = uuid.uuid4()
    each_shop.jobs.dispatch(Note("x"), id=job_id)

    with capture_signals(job_dispatched) as received:
        each_shop.session.add(Order())
        each_shop.jobs.dispatch(Note("x"), id=job_id)
        each_shop.session.commit()

    assert each_shop.stored() == ["note"]
    assert received == []


@pytest.mark.parametrize("job_id", ["order-7", 7, ""])
def test_non_uuid_id_is_rejected(jobs_shop: InProcessShop, job_id: Any) -> None:
    with pytest.raises(InvalidArgument, match="is not a valid job id"):
        jobs_shop.jobs.dispatch(Note("x"), id=job_id)


# Bulk dispatch


def test_dispatch_many_stores_all_jobs_in_order(jobs_shop: InProcessShop) -> None:
    results = jobs_shop.jobs.dispatch_many((Note(str(n)) for n in range(2_500)), queue="bulk")

    assert len({result.id for result in results}) == 2_500
    assert jobs_shop.driver().size("bulk").ready == 2_500
    jobs_shop.work(queues=("bulk",), max_jobs=3)
    assert jobs_shop.noted == ["0", "1", "2"]


def test_dispatch_many_stores_nothing_if_one_job_is_unserializable(jobs_shop: InProcessShop) -> None:
    with pytest.raises(UnserializableJob, match=r"note cannot be stored: word"):
        jobs_shop.jobs.dispatch_many([Note("good"), Note(object())])  # type: ignore[arg-type]

    assert jobs_shop.stored() == []


def test_dispatch_many_routes_each_job_to_its_own_connection(open_shop: Open) -> None:
    shop = open_shop(**TWO_CONNECTIONS)
    elsewhere = Note("b")
    elsewhere.connection = "other"

    with shop.context():
        results = shop.jobs.dispatch_many([Note("a"), elsewhere, Note("c")])

    queues = [shop.driver().find(result.id).envelope.queue for result in results]
    assert queues == ["default", "others", "default"]


def test_dispatch_many_applies_after_commit_per_job(jobs_shop: InProcessShop) -> None:
    immediate = Note("now")
    immediate.connection, immediate.after_commit = "sync", False
    jobs_shop.session.add(Order())

    results = jobs_shop.jobs.dispatch_many([immediate, Note("then")])

    assert [result.status for result in results] == [Status.RAN, Status.DEFERRED]
    assert jobs_shop.noted == ["now"]


def test_dispatch_many_defers_if_its_generator_starts_the_transaction(each_shop: InProcessShop) -> None:
    def ordered() -> Iterator[Job]:
        for state in ("paid", "sent"):
            order = Order(state=state)
            each_shop.session.add(order)
            each_shop.session.flush()
            yield Ship(order)

    results = each_shop.jobs.dispatch_many(ordered())

    assert [result.status for result in results] == [Status.DEFERRED] * 2
    each_shop.session.commit()
    assert each_shop.stored() == ["ship"] * 2


# Transactions


def test_deferred_job_becomes_visible_on_commit(each_shop: InProcessShop) -> None:
    each_shop.session.add(Order(state="paid"))
    result = each_shop.jobs.dispatch(Note("x"))

    assert (result.status, each_shop.stored()) == (Status.DEFERRED, [])
    with capture_signals(job_dispatched) as received:
        each_shop.session.commit()

    assert (result.status, each_shop.stored()) == (Status.PUSHED, ["note"])
    assert [details["job_id"] for details in received] == [result.id]


def test_tables_are_created_in_the_apps_transaction_on_first_use(each_shop: InProcessShop) -> None:
    each_shop.drop_job_tables()
    each_shop.session.add(Order(state="paid"))
    each_shop.session.flush()  # takes the write lock, so no other connection could create the tables

    each_shop.jobs.dispatch(Note("x"))
    each_shop.session.commit()

    assert each_shop.stored() == ["note"]
    each_shop.work()
    assert each_shop.noted == ["x"]


def test_job_and_data_are_committed_together_or_not_at_all(each_shop: InProcessShop) -> None:
    seen: list[tuple[int, int]] = []

    def count_rows_and_fail(connection: sa.Connection) -> None:
        orders = connection.exec_driver_sql("SELECT count(*) FROM orders").scalar_one()
        jobs = connection.exec_driver_sql("SELECT count(*) FROM flask_jobs").scalar_one()
        seen.append((orders, jobs))
        raise RuntimeError("the commit is refused")

    order = Order(state="paid")
    each_shop.session.add(order)
    result = each_shop.jobs.dispatch(Note("x"))
    sa.event.listen(each_shop.engine, "commit", count_rows_and_fail)
    with pytest.raises(RuntimeError):
        each_shop.session.commit()
    sa.event.remove(each_shop.engine, "commit", count_rows_and_fail)
    each_shop.session.rollback()
    each_shop.session.close()
    each_shop.engine.dispose()

    assert seen == [(1, 1)]
    assert each_shop.rows("SELECT count(*) FROM orders") == [(0,)]
    assert each_shop.stored() == []
    assert result.status is Status.DISCARDED


@pytest.mark.parametrize("end", ["rollback", "close"])
def test_rollback_or_close_discards_deferred_jobs(
    each_shop: InProcessShop, end: str, caplog: pytest.LogCaptureFixture
) -> None:
    each_shop.session.add(Order(state="paid"))
    results = [each_shop.jobs.dispatch(Note(word)) for word in ("x", "y")]

    with capture_signals(job_discarded) as received, caplog.at_level(logging.WARNING, "flask_jobs.lifecycle"):
        getattr(each_shop.session, end)()

    assert [result.status for result in results] == [Status.DISCARDED] * 2
    assert [result.id for result in results] == [details["job_id"] for details in received]
    assert each_shop.stored() == []
    lines = [r.getMessage() for r in caplog.records if results[0].id in r.getMessage()]
    assert len(lines) == 1
    assert lines[0].startswith("discarded, because")
    assert results[1].id in lines[0]


def test_releasing_an_initial_savepoint_does_not_commit_the_transaction(each_shop: InProcessShop) -> None:
    with each_shop.session.begin_nested():
        each_shop.session.add(Order(state="paid"))
        each_shop.jobs.dispatch(Note("x"))
    assert each_shop.rows("SELECT state FROM orders") == []

    each_shop.session.rollback()

    assert each_shop.rows("SELECT state FROM orders") == []
    assert each_shop.stored() == []


def test_after_commit_block_defers_dispatches_until_the_next_commit(each_shop: InProcessShop) -> None:
    with each_shop.jobs.after_commit():
        results = [each_shop.jobs.dispatch(Note("x")), *each_shop.jobs.dispatch_many([Note("y")])]
        exempt = each_shop.jobs.dispatch(Note("now"), after_commit=False)

    assert [result.status for result in results] == [Status.DEFERRED, Status.DEFERRED]
    assert exempt.status is Status.PUSHED
    each_shop.session.commit()
    assert [result.status for result in results] == [Status.PUSHED, Status.PUSHED]


def test_after_commit_block_needs_an_explicit_session_if_none_is_current(tmp_path: Path) -> None:
    engine = sa.create_engine(f"sqlite:///{tmp_path / 'x.db'}")
    jobs = Jobs(session=sessionmaker(engine))
    app = Flask("bare", instance_path=str(tmp_path))
    app.secret_key = "x"
    jobs.init_app(app)
    jobs.register("note")(Note)

    with app.app_context(), jobs.after_commit():
        with pytest.raises(InvalidArgument, match="session=session"):
            jobs.dispatch(Note("x"))
        with sessionmaker(engine)() as session:
            result = jobs.dispatch(Note("x"), session=session)
            assert result.status is Status.DEFERRED
            session.commit()

    assert result.status is Status.PUSHED
    app.extensions["flask_jobs"].connections.close()
    engine.dispose()


def test_session_argument_accepts_a_session_or_a_scoped_session(open_shop: Open) -> None:
    shop = open_shop()
    with shop.context():
        for session in (shop.session, shop.session()):
            session.add(Order())
            result = shop.jobs.dispatch(Note("x"), session=session)
            assert result.status is Status.DEFERRED
            session.rollback()
        with pytest.raises(InvalidArgument, match="session takes a SQLAlchemy Session"):
            shop.jobs.dispatch(Note("x"), session=shop.engine)  # type: ignore[arg-type]


def test_creating_the_driver_does_not_affect_the_callers_session(open_shop: Open) -> None:
    shop = open_shop("scoped_session")  # teardown removes the thread's session, as in Flask's documented pattern
    with shop.context():
        shop.session.add(Order(state="kept"))
        shop.session.flush()
        shop.jobs.dispatch(Note("x"))
        shop.session.commit()

    assert shop.rows("SELECT state FROM orders") == [("kept",)]


def test_creating_the_driver_outside_a_context_keeps_the_threads_session(open_shop: Open) -> None:
    shop = open_shop("scoped_session")
    shop.session.add(Order(state="kept"))
    shop.session.flush()

    shop.driver()

    shop.session.commit()
    shop.session.remove()
    assert shop.rows("SELECT state FROM orders") == [("kept",)]


def test_dispatch_does_not_run_teardown_functions(each_shop: InProcessShop) -> None:
    torn_down: list[object] = []
    each_shop.app.teardown_appcontext(torn_down.append)

    each_shop.jobs.dispatch(Note("x"))

    assert torn_down == []


def test_session_is_found_if_the_database_is_initialised_inside_a_context(tmp_path: Path) -> None:
    from flask_sqlalchemy import SQLAlchemy

    app = Flask("late", instance_path=str(tmp_path))
    app.config.update(SECRET_KEY="x", SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path / 'late.db'}")
    jobs = Jobs(app)
    jobs.register("note")(Note)
    db = SQLAlchemy()
    with app.app_context():
        db.init_app(app)
        Order.metadata.create_all(db.engine)

    with app.app_context():
        db.session.add(Order())
        result = jobs.dispatch(Note("x"))
        assert result.status is Status.DEFERRED
        db.session.commit()
        db.engine.dispose()

    assert result.status is Status.PUSHED
    app.extensions["flask_jobs"].connections.close()


# Push failures after the commit


@pytest.fixture
def broken(open_shop: Open, tmp_path: Path) -> Iterator[InProcessShop]:
    """A test app with a "bad" connection to a corrupt database file and a working "good" connection."""
    (tmp_path / "bad.db").write_text("this is no database, " * 100)
    shop = open_shop(JOBS_CONNECTIONS={**file_connection(tmp_path, "bad"), **file_connection(tmp_path, "good")})
    with shop.context():
        yield shop


def test_push_failed_error_lists_the_lost_jobs_and_the_remaining_jobs_are_stored(broken: InProcessShop) -> None:
    broken.session.add(Order(state="paid"))
    lost = [broken.jobs.dispatch(Note(word), connection="bad") for word in ("a", "b")]
    kept = [broken.jobs.dispatch(Note("c"), connection="good"), broken.jobs.dispatch(Note("d"))]

    with pytest.raises(PushFailed) as caught:
        broken.session.commit()

    error = caught.value
    assert error.ids == tuple(result.id for result in lost)
    assert all(result.id in str(error) for result in lost)
    assert "jobs.push_again(error)" in str(error)
    assert set(error.connections.values()) == {"bad"}
    assert isinstance(error.__cause__, StoreRefused)
    assert [result.status for result in (*lost, *kept)] == [Status.FAILED] * 2 + [Status.PUSHED] * 2
    assert broken.rows("SELECT state FROM orders") == [("paid",)]
    assert broken.driver("good").size("default").ready == 1


def test_recovery_log_contains_the_data_needed_to_push_again(
    broken: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    broken.session.add(Order())
    broken.jobs.dispatch(Note("again"), connection="bad", queue="letters")
    with pytest.raises(PushFailed) as caught, caplog.at_level(logging.ERROR, "flask_jobs.recovery"):
        broken.session.commit()
    [line] = [record.getMessage() for record in caplog.records if record.name == "flask_jobs.recovery"]
    logged = json.loads(line.partition(": ")[2])

    broken.jobs.push_again(caught.value, connection="good")

    assert logged["connection"] == "bad"
    assert (logged["id"], logged["name"], logged["queue"]) == (caught.value.ids[0], "note", "letters")
    stored = broken.driver("good").find(logged["id"])
    assert stored.envelope.body == logged["body"]
    broken.work("good", queues=("letters",))
    assert broken.noted == ["again"]


@pytest.fixture
def lenient(open_shop: Open, tmp_path: Path) -> Iterator[InProcessShop]:
    """A test app that logs push failures after a commit instead of raising."""
    (tmp_path / "bad.db").write_text("this is no database, " * 100)
    shop = open_shop(JOBS_CONNECTIONS=file_connection(tmp_path, "bad", push_failed="log"))
    with shop.context():
        yield shop


def test_commit_does_not_raise_if_push_failures_are_configured_to_be_logged(
    lenient: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    lenient.session.add(Order(state="paid"))
    result = lenient.jobs.dispatch(Note("x"), connection="bad")

    lenient.session.commit()

    assert result.status is Status.FAILED
    assert lenient.rows("SELECT state FROM orders") == [("paid",)]
    assert [result.id in line.getMessage() for line in caplog.records if line.name == "flask_jobs.recovery"] == [True]


@pytest.mark.parametrize("case", ["sensitive", "no log"])
def test_commit_still_raises_if_the_lost_job_cannot_be_logged(
    lenient: InProcessShop, caplog: pytest.LogCaptureFixture, case: str
) -> None:
    job = type("Secret", (Note,), {"sensitive": ("word",)} if case == "sensitive" else {})
    lenient.jobs.register("secret")(job)
    lenient.session.add(Order())
    result = lenient.jobs.dispatch(job("x"), connection="bad")
    level = logging.ERROR if case == "sensitive" else logging.CRITICAL

    with caplog.at_level(level, "flask_jobs.recovery"), pytest.raises(PushFailed) as caught:
        lenient.session.commit()

    assert caught.value.ids == (result.id,)


def test_recovery_log_omits_the_body_of_a_sensitive_job(
    broken: InProcessShop, caplog: pytest.LogCaptureFixture
) -> None:
    class Secret(Note):
        sensitive = ("word",)

    broken.jobs.register("secret")(Secret)
    broken.session.add(Order())
    broken.jobs.dispatch(Secret("hunter2"), connection="bad")

    with pytest.raises(PushFailed), caplog.at_level(logging.DEBUG):
        broken.session.commit()

    [line] = [record.getMessage() for record in caplog.records if record.name == "flask_jobs.recovery"]
    assert '"body": null' in line
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("role", ["catch", "then", "finally_"])
def test_recovery_log_omits_workflows_with_a_sensitive_callback(
    broken: InProcessShop, caplog: pytest.LogCaptureFixture, role: str
) -> None:
    secret = type("Secret", (Note,), {"sensitive": ("word",)})
    broken.jobs.register("secret")(secret)
    broken.session.add(Order())
    broken.jobs.batch([Note("x")], connection="bad", **{role: secret("hunter2")})
    broken.jobs.chain([Note("x")], connection="bad", catch=secret("hunter2"))

    with pytest.raises(PushFailed), caplog.at_level(logging.DEBUG):
        broken.session.commit()

    assert "hunter2" not in caplog.text


def test_missing_directory_raises_push_failed(open_shop: Open, tmp_path: Path) -> None:
    shop = open_shop(JOBS_CONNECTIONS=file_connection(tmp_path / "nowhere", "gone"))
    with shop.context():
        shop.session.add(Order())
        result = shop.jobs.dispatch(Note("x"), connection="gone")

        with pytest.raises(PushFailed, match="there is no directory") as caught:
            shop.session.commit()

    assert caught.value.ids == (result.id,)


def test_deferred_sync_job_raises_its_own_error_and_other_jobs_still_run(
    jobs_shop: InProcessShop,
) -> None:
    jobs_shop.session.add(Order(state="paid"))
    results = jobs_shop.jobs.dispatch_many([Burst("one"), Note("two"), Burst("three")], connection="sync")

    with pytest.raises(ValueError, match="burst one") as caught:
        jobs_shop.session.commit()

    assert "1 more" in caught.value.__notes__[0]
    assert jobs_shop.noted == ["one", "one failed: ValueError", "two", "three", "three failed: ValueError"]
    assert [result.status for result in results] == [Status.RAN] * 3
    assert jobs_shop.rows("SELECT state FROM orders") == [("paid",)]
    jobs_shop.session.add(Order())  # the session is usable again
    jobs_shop.session.commit()


def test_push_failure_and_sync_job_error_in_one_commit_are_both_reported(broken: InProcessShop) -> None:
    broken.session.add(Order())
    broken.jobs.dispatch(Burst("sync"), connection="sync")
    lost = broken.jobs.dispatch(Note("x"), connection="bad")

    with pytest.raises(PushFailed) as caught:
        broken.session.commit()

    assert caught.value.ids == (lost.id,)
    assert [type(cause) for cause in caught.value.causes] == [StoreRefused, ValueError]


# Invalid dispatches


def test_missing_app_context_error_suggests_a_fix(open_shop: Open) -> None:
    shop = open_shop()

    with pytest.raises(ConfigurationError, match=r"with app\.app_context\(\)"):
        shop.jobs.dispatch(Note("x"))


def test_uninitialised_app_error_names_the_app() -> None:
    with Flask("plain").app_context(), pytest.raises(ConfigurationError, match=r"'plain' has no Jobs.*init_app"):
        Jobs().dispatch(Note("x"))


def test_dispatch_through_a_different_jobs_instance_raises(jobs_shop: InProcessShop) -> None:
    with pytest.raises(ConfigurationError, match="'shop' was initialised with a different Jobs object"):
        Jobs().dispatch(Note("x"))


def test_initialising_an_app_twice_raises(jobs_shop: InProcessShop) -> None:
    with pytest.raises(ConfigurationError, match="is already initialised"):
        Jobs().init_app(jobs_shop.app)


def test_only_sync_and_fake_dispatches_work_without_a_secret_key(open_shop: Open) -> None:
    shop = open_shop(SECRET_KEY=None)
    with shop.context():
        with pytest.raises(ConfigurationError, match=r"SECRET_KEY.*JOBS_SIGN = False"):
            shop.jobs.dispatch(Note("x"))
        shop.jobs.dispatch(Note("sync"), connection="sync")
        with shop.jobs.fake() as queue, pytest.warns(UnreliableTestWarning, match="SECRET_KEY"):
            shop.jobs.dispatch(Note("x"))

    queue.assert_pushed(Note)
    assert (shop.noted, shop.stored()) == (["sync"], [])


def test_worker_does_not_start_without_a_secret_key(open_shop: Open) -> None:
    shop = open_shop(SECRET_KEY=None)

    with pytest.raises(ConfigurationError, match=r"SECRET_KEY.*JOBS_SIGN = False"):
        shop.worker()


def test_secret_key_set_after_the_first_dispatch_signs_later_jobs(open_shop: Open) -> None:
    shop = open_shop(SECRET_KEY=None)
    with shop.context():
        shop.jobs.dispatch(Note("sync"), connection="sync")
        shop.app.config["SECRET_KEY"] = "now"
        result = shop.jobs.dispatch(Note("x"))

    body = shop.driver().find(result.id).envelope.body
    assert not body.endswith("}")
    shop.work()
    assert shop.noted == ["sync", "x"]


def test_signing_can_be_disabled(open_shop: Open) -> None:
    shop = open_shop(SECRET_KEY=None, JOBS_SIGN=False)
    with shop.context():
        result = shop.jobs.dispatch(Note("x"))

    assert shop.driver().find(result.id).envelope.body.endswith("}")
    shop.work()
    assert shop.noted == ["x"]


def test_queued_jobs_survive_secret_key_rotation(open_shop: Open) -> None:
    shop = open_shop(SECRET_KEY="old")
    with shop.context():
        shop.jobs.dispatch(Note("x"))
    later = InProcessShop("flask_sqlalchemy", shop.file.parent, SECRET_KEY="new", SECRET_KEY_FALLBACKS=["old"])

    later.work()
    later.close()

    assert later.noted == ["x"]


def test_oversized_payload_error_reports_size_and_limit(open_shop: Open) -> None:
    shop = open_shop(JOBS_MAX_PAYLOAD=1_000)
    with shop.context(), pytest.raises(UnserializableJob, match=r"note takes 1\d\d\d bytes.*allows 1000"):
        shop.jobs.dispatch(Note("x" * 1_000))

    assert shop.stored() == []


def test_job_without_handle_is_rejected_before_storing(jobs_shop: InProcessShop) -> None:
    @jobs_shop.jobs.register("send-letter")
    class SendLetter(Job):
        def perform(self) -> None: ...

    with pytest.raises(InvalidArgument, match=r"SendLetter has no handle\(\) method"):
        jobs_shop.jobs.dispatch(SendLetter())

    assert jobs_shop.stored() == []


def test_unregistered_job_error_suggests_the_decorator(jobs_shop: InProcessShop) -> None:
    class SendLetter(Job):
        pass

    with pytest.raises(NotRegistered, match=r'@jobs\.register\("send-letter"\)'):
        jobs_shop.jobs.dispatch(SendLetter())


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda shop: shop.jobs.task("counted")(nightly), r"nightly is a task: call it with its arguments"),
        (lambda shop: Note, r"this is the class Note: call it with its arguments"),
        (lambda shop: nightly, r"this is the function nightly: put @jobs\.task\('some\.name'\) above it"),
        (lambda shop: "note", r"this is an object of type str"),
    ],
)
def test_dispatching_a_non_job_raises_with_a_hint(jobs_shop: InProcessShop, make: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        jobs_shop.jobs.dispatch(make(jobs_shop))


def test_unflushed_row_is_rejected(each_shop: InProcessShop) -> None:
    order = Order()
    each_shop.session.add(order)

    with pytest.raises(UnserializableJob, match=r"order is a new Order.*flush\(\)"):
        each_shop.jobs.dispatch(Ship(order))


def test_invalid_job_option_is_rejected(jobs_shop: InProcessShop) -> None:
    job = Note("x")
    job.timeout = -1

    with pytest.raises(InvalidArgument, match=r"Note\.timeout"):
        jobs_shop.jobs.dispatch(job)


def test_invalid_option_is_rejected_even_if_it_equals_an_earlier_valid_value(jobs_shop: InProcessShop) -> None:
    fine, wrong = Note("x"), Note("x")
    fine.max_attempts, wrong.max_attempts = 1, True
    jobs_shop.jobs.dispatch(fine)

    with pytest.raises(InvalidArgument, match=r"Note\.max_attempts must be a whole number of 0 or more, not True"):
        jobs_shop.jobs.dispatch(wrong)


def test_option_mutated_after_validation_is_validated_again(jobs_shop: InProcessShop) -> None:
    delays: list[Any] = [1, 2]
    job = Note("x")
    job.backoff = delays
    jobs_shop.jobs.dispatch(job)
    delays.append("soon")

    with pytest.raises(InvalidArgument, match=r"Note\.backoff\[2\] must be a number of seconds"):
        jobs_shop.jobs.dispatch(job)


# Store errors


@pytest.mark.parametrize("deferred", [False, True])
def test_in_memory_database_is_rejected_at_dispatch(tmp_path: Path, deferred: bool) -> None:
    shop = InProcessShop("flask_sqlalchemy", tmp_path, url="sqlite://")
    with shop.context():
        if deferred:
            shop.session.add(Order())

        with pytest.raises(ConfigurationError, match=r"jobs\.fake\(\).*'sync'.*file"):
            shop.jobs.dispatch(Note("x"))

        shop.session.rollback()
    shop.close()


def test_init_app_and_fake_work_with_an_in_memory_database(tmp_path: Path) -> None:
    shop = InProcessShop("flask_sqlalchemy", tmp_path, url="sqlite://")
    with shop.context():
        Order.metadata.create_all(shop.engine)
        order = shop.add_order("paid")
        with shop.jobs.fake() as queue:
            shop.jobs.dispatch(Ship(order))
            queue.assert_pushed(Ship, lambda job: job.order.state == "paid")
            queue.drain()

    assert shop.noted == ["ship paid"]
    shop.close()


def test_without_a_database_jobs_are_stored_in_the_instance_folder(tmp_path: Path) -> None:
    app = Flask("bare", instance_path=str(tmp_path / "new" / "instance"))
    app.secret_key = "x"
    jobs = Jobs(app)
    jobs.register("note")(Note)

    with app.app_context():
        result = jobs.dispatch(Note("x"))

        assert jobs.driver().find(result.id) is not None  # type: ignore[attr-defined]
    assert (tmp_path / "new" / "instance" / "jobs.sqlite").exists()
    app.extensions["flask_jobs"].connections.close()


def test_failure_to_create_the_instance_folder_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    app = Flask("bare", instance_path=str(tmp_path / "file" / "instance"))
    app.secret_key = "x"
    jobs = Jobs(app)
    jobs.register("note")(Note)

    with app.app_context(), pytest.raises(ConfigurationError, match=r"instance folder .* cannot be created"):
        jobs.dispatch(Note("x"))


def test_read_only_database_is_reported_and_nothing_is_written(open_shop: Open, tmp_path: Path) -> None:
    shop = open_shop(JOBS_CONNECTIONS=file_connection(tmp_path, "other"))
    with shop.context():
        shop.jobs.dispatch(Note("first"), connection="other")
    shop.driver("other").close()
    read_only = f"sqlite:///file:{tmp_path / 'other.db'}?mode=ro&uri=true"
    again = open_shop(JOBS_CONNECTIONS={"other": {"driver": "database", "url": read_only}})

    with again.context(), pytest.raises(StoreRefused, match=r"other\.db.* is read-only; nothing was written"):
        again.jobs.dispatch(Note("second"), connection="other")

    assert again.stored(tmp_path / "other.db") == ["note"]


def test_full_disk_is_reported_without_a_partial_write(open_shop: Open, tmp_path: Path) -> None:
    shop = open_shop(JOBS_CONNECTIONS=file_connection(tmp_path, "small"))
    with shop.context():
        shop.jobs.dispatch(Note("first"), connection="small")
        engine = shop.driver("small").engine
        sa.event.listen(engine, "connect", lambda raw, record: raw.execute("PRAGMA max_page_count = 40"))
        engine.dispose()

        with pytest.raises(StoreRefused, match=r"No space is left for .*small\.db; nothing was written"):
            shop.jobs.dispatch_many([Note("x" * 4_000) for _ in range(100)], connection="small")

    assert shop.stored(tmp_path / "small.db") == ["note"]


def test_full_disk_rolls_back_the_apps_whole_transaction(each_shop: InProcessShop) -> None:
    each_shop.jobs.dispatch(Note("first"))
    each_shop.session.close()
    sa.event.listen(each_shop.engine, "connect", lambda raw, record: raw.execute("PRAGMA max_page_count = 40"))
    each_shop.engine.dispose()
    each_shop.session.add(Order(state="paid"))
    results = each_shop.jobs.dispatch_many([Note("x" * 4_000) for _ in range(100)])

    with pytest.raises(StoreRefused, match="No space is left"):
        each_shop.session.commit()
    each_shop.session.rollback()

    assert {result.status for result in results} == {Status.DISCARDED}
    assert each_shop.rows("SELECT state FROM orders") == []
    assert each_shop.stored() == ["note"]


def test_database_lock_timeout_is_reported(open_shop: Open, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'locked.db'}?timeout=0.05"
    engine = sa.create_engine(url)
    shop = open_shop(JOBS_CONNECTIONS={"locked": {"driver": "database", "engine": engine}})
    with shop.context():
        shop.jobs.dispatch(Note("first"), connection="locked")
        holder = sqlite3.connect(tmp_path / "locked.db", isolation_level=None)
        holder.execute("BEGIN IMMEDIATE")

        with pytest.raises(StoreRefused, match="stayed locked by another transaction"):
            shop.jobs.dispatch(Note("second"), connection="locked")

        holder.execute("ROLLBACK")
        holder.close()
    engine.dispose()


@pytest.mark.parametrize(
    "call",
    [
        lambda jobs, first: jobs.dispatch(Note("x"), after_commit=False),
        lambda jobs, first: jobs.chain([Note("x")], after_commit=False),
        lambda jobs, first: jobs.cancel(first, after_commit=False),
    ],
)
def test_call_blocked_by_the_callers_own_sqlite_lock_fails_fast(jobs_shop: InProcessShop, call: Any) -> None:
    first = jobs_shop.jobs.dispatch(Note("first"))
    jobs_shop.session.add(Order())
    jobs_shop.session.flush()
    start = time.monotonic()

    with pytest.raises(StoreRefused, match=r"current transaction has written .* 'database', .*: commit it first"):
        call(jobs_shop.jobs, first)
    elapsed = time.monotonic() - start
    jobs_shop.session.commit()
    result = call(jobs_shop.jobs, first)

    assert elapsed < 5  # SQLite's busy timeout
    assert result


def test_select_for_update_on_sqlite_does_not_block_a_dispatch(jobs_shop: InProcessShop) -> None:
    jobs_shop.session.scalars(sa.select(Order).with_for_update()).all()

    assert jobs_shop.jobs.dispatch(Note("x"), after_commit=False).status is Status.PUSHED


def test_deleted_database_file_is_recreated_after_one_failed_dispatch(open_shop: Open, tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    shop = open_shop(JOBS_CONNECTIONS=file_connection(tmp_path / "folder", "gone"))
    with shop.context():
        shop.jobs.dispatch(Note("x"), connection="gone")
        shop.driver("gone").close()
        shutil.rmtree(tmp_path / "folder")
        (tmp_path / "folder").mkdir()

        with pytest.raises(ConfigurationError, match="tables of flask_jobs are missing"):
            shop.jobs.dispatch(Note("y"), connection="gone")
        result = shop.jobs.dispatch(Note("y"), connection="gone")

    assert shop.driver("gone").find(result.id) is not None
