"""The library connects the same way as the app's engine, including its event listeners and binds."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy_lite import SQLAlchemy as SQLAlchemyLite

from flask_jobs import ConfigurationError, Jobs, Status
from tests.support.apps import Note, Order


def test_engine_connect_listener_can_use_current_app_in_any_thread(jobs_shop):
    app_names = []
    sa.event.listen(jobs_shop.engine, "connect", lambda *_: app_names.append(current_app.name))
    driver = jobs_shop.driver()

    with ThreadPoolExecutor(1) as threads:
        ready = threads.submit(lambda: driver.size("default").ready).result()

    assert ready == 0
    assert "shop" in app_names


@pytest.mark.parametrize("kind", ["flask_sqlalchemy", "flask_sqlalchemy_lite"])
def test_jobs_on_a_bind_are_stored_in_that_binds_transaction(tmp_path, kind):
    def url(name):
        return f"sqlite:///{tmp_path / name}.db"

    app = Flask("bound")
    app.config.update(SECRET_KEY="x", JOBS_CONNECTIONS={"database": {"bind": "shop"}})
    if kind == "flask_sqlalchemy":
        app.config.update(SQLALCHEMY_DATABASE_URI=url("main"), SQLALCHEMY_BINDS={"shop": url("shop")})
        db = SQLAlchemy(app)
    else:
        app.config["SQLALCHEMY_ENGINES"] = {"default": url("main"), "shop": url("shop")}
        db = SQLAlchemyLite(app)
    jobs = Jobs(app)
    jobs.register("note")(Note)
    seen = []
    with app.app_context():
        engine = db.engines["shop"]
        Order.metadata.create_all(engine)
        sa.event.listen(engine, "commit", lambda c: seen.append(c.exec_driver_sql("SELECT name FROM flask_jobs").all()))

        db.session.execute(sa.insert(Order), bind_arguments={"bind": engine})
        result = jobs.dispatch(Note("x"))
        assert result.status is Status.DEFERRED
        db.session.commit()

        assert seen[0] == [("note",)]  # before the commit, so in the same transaction
        assert result.status is Status.PUSHED
        jobs.close()
        for each in db.engines.values():
            each.dispose()


@pytest.mark.parametrize(
    ("kind", "options", "message"),
    [
        ("flask_sqlalchemy", {"bind": "shop"}, r"\['bind'\] is 'shop', .* has no such bind; the choices are: none"),
        ("scoped_session", {"bind": "shop"}, r"\['bind'\] is 'shop'"),
        ("flask_sqlalchemy", {"bind": "shop", "url": "sqlite:///x.db"}, "has url and bind: give one of them"),
    ],
)
def test_invalid_bind_raises_a_configuration_error(open_shop, kind, options, message):
    shop = open_shop(kind, JOBS_CONNECTIONS={"database": options})

    with shop.context(), pytest.raises(ConfigurationError, match=message):
        shop.jobs.dispatch(Note("x"))


def test_close_is_idempotent_and_connections_reopen_on_use(jobs_shop):
    first = jobs_shop.driver()

    for _ in range(2):
        jobs_shop.jobs.close()
    jobs_shop.jobs.dispatch(Note("x"))

    assert jobs_shop.driver() is not first
    assert jobs_shop.stored() == ["note"]


def test_forked_process_does_not_close_its_parents_connections(jobs_shop, monkeypatch):
    closed = []
    monkeypatch.setattr(type(jobs_shop.driver()), "close", lambda driver: closed.append(driver))
    with monkeypatch.context() as child:
        child.setattr("os.getpid", lambda: 0)
        jobs_shop.jobs.close()

    assert closed == []
