"""Each method that the library wraps receives whatever its caller passed, so a new parameter breaks nothing."""

import pytest
import sqlalchemy as sa
from flask import Flask, abort, redirect
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from flask_jobs import Jobs
from tests.support.apps import Base, Order


class PassesContext(Flask):
    """Passes one more argument to `handle_user_exception`, as Flask 3.2 does with its context."""

    def handle_user_exception(self, ctx, *args, **kwargs):  # Flask 3.2 requires the name; before it, this is the error
        if "context" not in kwargs:
            # The wrapper is an attribute of the instance.
            return self.handle_user_exception(ctx, *args, context=object())
        return super().handle_user_exception(ctx, *args)


def test_http_errors_keep_their_status_if_flask_passes_more_arguments(tmp_path):
    app = PassesContext("shop", instance_path=str(tmp_path))
    app.add_url_rule("/private", "private", lambda: abort(403))
    app.add_url_rule("/account", "account", lambda: abort(401))
    app.register_error_handler(401, lambda error: redirect("/login", code=302))
    Jobs(app)

    statuses = [app.test_client().get(path).status_code for path in ("/unknown", "/private", "/account")]

    assert statuses == [404, 403, 302]


ROW = Order(id=1)
CALLS = {"expunge_all": (), "merge": (ROW,), "merge_all": ([ROW],), "bulk_save_objects": ([ROW],)}


@pytest.mark.parametrize("method", CALLS)
@pytest.mark.parametrize("by_keyword", [False, True])
def test_a_session_method_receives_all_arguments_in_a_job(tmp_path, method, by_keyword):
    calls = []
    args, kwargs = ((), {"rows": CALLS[method]}) if by_keyword else ((*CALLS[method], "more"), {"option": 1})
    recording = type("Recording", (Session,), {method: lambda self, *args, **kwargs: calls.append((args, kwargs))})
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    session = scoped_session(sessionmaker(engine, class_=recording))
    app = Flask("shop", instance_path=str(tmp_path))
    jobs = Jobs(app, session=session)

    @jobs.task("call")
    def call():
        session.get(Order, 1)
        getattr(session(), method)(*args, **kwargs)

    with app.app_context():
        jobs.run(call()).assert_done()
    engine.dispose()

    assert calls[0] == (args, kwargs)
