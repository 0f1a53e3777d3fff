"""A request context in a job shares the job's app context, on every version of Flask."""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import flask
import pytest
import sqlalchemy as sa
from flask import Flask, g, has_request_context, request, session
from flask.ctx import AppContext
from flask.globals import app_ctx
from flask.sessions import SecureCookieSessionInterface
from sqlalchemy import orm

from flask_jobs import Job, Jobs
from tests.support.flask_versions import HAS_MERGED_CONTEXTS

EXTENSIONS = ["flask_sqlalchemy", "flask_sqlalchemy_lite"]
SCOPES = {"by_thread": None, "by_context": lambda: id(app_ctx._get_current_object())}
on_every_session = pytest.mark.parametrize("shop", [*EXTENSIONS, *SCOPES], indirect=True)


class Shop:
    """An app with one order and a carried tenant. `events` lists the contexts that began and ended."""

    def __init__(self, folder, sessions="flask_sqlalchemy", app_class=Flask):
        url = f"sqlite:///{folder}/shop.db"
        self.app = app_class("shop", instance_path=str(folder))
        self.app.config.update(SECRET_KEY="x", SQLALCHEMY_DATABASE_URI=url, SQLALCHEMY_ENGINES={"default": url})
        self._set_up_sessions(sessions, url)
        self.jobs.carry("tenant", lambda: g.get("tenant"), lambda tenant: setattr(g, "tenant", tenant))
        self.events = []
        self.app.teardown_request(lambda error: self.events.append(("request ended", type(error))))
        self.app.teardown_appcontext(lambda error: self.events.append("app ended"))
        flask.appcontext_pushed.connect(self._on_push, self.app)
        flask.appcontext_popped.connect(self._on_pop, self.app)
        self.app.add_url_rule("/tenant", "tenant", lambda: g.get("tenant", "none"))

        @self.jobs.model("order")
        class Order(orm.declarative_base()):
            __tablename__ = "orders"
            __table_args__ = ({"sqlite_autoincrement": True},)
            id = sa.Column(sa.Integer, primary_key=True)
            total = sa.Column(sa.Integer, default=0)

        self.Order = Order
        with self.app.app_context():
            self.engine = self.session.get_bind()
            Order.metadata.create_all(self.engine)
            self.session.add(Order(id=1))
            self.session.commit()

    def _set_up_sessions(self, sessions, url):
        if sessions in EXTENSIONS:
            db = pytest.importorskip(sessions).SQLAlchemy(self.app)
            self._find_session = lambda: db.session
            self.jobs = Jobs(self.app)
            return
        scoped = orm.scoped_session(orm.sessionmaker(sa.create_engine(url)), SCOPES[sessions])
        self.app.teardown_appcontext(lambda error: scoped.remove())
        self._find_session = lambda: scoped
        self.jobs = Jobs(self.app, session=scoped)

    def _on_push(self, app):
        self.events.append("app pushed")

    def _on_pop(self, app):
        self.events.append("app popped")

    @property
    def session(self):
        return self._find_session()

    def run(self, function, **options):
        """Run the function as a job that must succeed, and return the order's stored total."""
        with self.app.app_context():
            g.tenant = "acme"
            task = self.jobs.task("call", **options)(function)
            self.jobs.run(task(self.session.get(self.Order, 1))).assert_done()
        return self.read_total()

    def read_total(self):
        with self.engine.connect() as connection:
            return connection.scalar(sa.select(self.Order.total))

    def close(self):
        with self.app.app_context():
            self.jobs.close()
        assert self.engine.pool.checkedout() == 0
        self.engine.dispose()


@pytest.fixture
def open_shop(tmp_path):
    opened = []

    def open_shop(**options):
        opened.append(Shop(tmp_path, **options))
        return opened[-1]

    yield open_shop
    for shop in opened:
        shop.close()


@pytest.fixture
def shop(request, open_shop):
    return open_shop(sessions=getattr(request, "param", "flask_sqlalchemy"))


def find_warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def run_in_worker(jobs, job):
    jobs.dispatch(job)
    jobs.work_one()


def run_in_sync(jobs, job):
    jobs.dispatch(job, connection="sync")


def run_in_fake(jobs, job):
    with jobs.fake() as fake:
        jobs.dispatch(job)
        fake.drain(raise_errors=True)


@on_every_session
@pytest.mark.parametrize("run", [run_in_worker, run_in_fake, run_in_sync, Jobs.run])
def test_a_commit_in_the_block_stores_the_row_of_the_job(shop, run, caplog):
    seen = []

    @shop.jobs.task("invoice")
    def invoice(order):
        with shop.app.test_request_context("/tenant"):
            seen.append((g.tenant, request.endpoint, dict(session)))
            g.is_invoiced = True
            order.total = 5
            shop.session.commit()
        seen.append((g.is_invoiced, has_request_context()))

    with shop.app.app_context():
        g.tenant = "acme"
        run(shop.jobs, invoice(shop.session.get(shop.Order, 1)))

    assert seen == [("acme", "tenant", {}), (True, False)]
    assert shop.read_total() == 5
    assert find_warnings(caplog) == []


@on_every_session
@pytest.mark.parametrize(("fails", "total"), [(False, 7), (True, 0)])
def test_an_atomic_job_commits_or_undoes_the_writes_of_the_block(shop, fails, total):
    @shop.jobs.task("invoice", atomic=True)
    def invoice(order):
        with shop.app.test_request_context():
            order.total = 5
            shop.session.execute(sa.update(shop.Order).values(total=shop.Order.total + 2))
        if fails:
            raise KeyError

    with shop.app.app_context():
        run_in_worker(shop.jobs, invoice(shop.session.get(shop.Order, 1)))

    assert shop.read_total() == total


def test_middleware_can_put_a_job_in_a_request(shop):
    class InRequest:
        def handle(self, job, call_next):
            with shop.app.test_request_context("/middleware"):
                call_next()

    def job(order):
        assert (request.path, g.tenant) == ("/middleware", "acme")
        order.total = 5
        shop.session.commit()

    assert shop.run(job, middleware=[InRequest()]) == 5


def test_a_failed_hook_shares_its_context(shop):
    @shop.jobs.register("invoice")
    class Invoice(Job):
        max_attempts = 1

        def handle(self):
            raise KeyError

        def failed(self, error):
            order = shop.session.get(shop.Order, 1)
            with shop.app.test_request_context():
                order.total = 5
                shop.session.commit()

    with shop.app.app_context():
        run_in_worker(shop.jobs, Invoice())

    assert shop.read_total() == 5


@on_every_session
def test_the_block_tears_down_only_the_request(shop):
    def job(order):
        shop.events.clear()
        with suppress(KeyError), shop.app.test_request_context():
            order.total = 5
            raise KeyError
        assert shop.events == [("request ended", KeyError)]
        shop.session.commit()

    assert shop.run(job) == 5


def test_the_request_ends_even_if_its_teardown_raises(shop):
    shop.app.teardown_request(lambda error: 1 / 0)

    def job(order):
        with pytest.raises((ZeroDivisionError, ExceptionGroup)), shop.app.test_request_context():
            order.total = 5
        assert not has_request_context()
        shop.session.commit()

    assert shop.run(job) == 5


def test_the_job_is_torn_down_even_if_it_never_pops_its_request(shop, caplog):
    @shop.jobs.task("invoice")
    def invoice():
        shop.app.test_request_context().push()
        shop.events.clear()

    with shop.app.app_context():
        shop.jobs.run(invoice()).assert_done()

        assert shop.events == ["app ended", "app popped"]
        assert not has_request_context()
    assert find_warnings(caplog) == []


def test_a_session_that_the_library_does_not_know_is_shared_too(shop):
    reports = orm.scoped_session(orm.sessionmaker(shop.engine), SCOPES["by_context"])
    shop.app.teardown_appcontext(lambda error: reports.remove())

    def job(order):
        with shop.app.test_request_context():
            reports.get(shop.Order, 1).total = 5
        reports.commit()

    assert shop.run(job) == 5


def test_a_dispatch_in_the_block_waits_for_a_commit_after_it(shop):
    mail = shop.jobs.task("mail")(lambda: None)

    def job(order):
        with shop.app.test_request_context():
            order.total = 5
            sent = shop.jobs.dispatch(mail())
        assert sent.status.value == "deferred"
        shop.session.commit()
        assert sent.status.value == "pushed"

    assert shop.run(job) == 5


def test_the_user_session_opens_with_the_block(shop):
    tenants = []

    class Sessions(SecureCookieSessionInterface):
        def open_session(self, app, request):
            tenants.append(g.tenant)
            return super().open_session(app, request)

    def job(order):
        with shop.app.test_request_context():
            assert tenants == ["acme"]
            flask.flash("Paid")
            assert flask.get_flashed_messages() == ["Paid"]
        with shop.app.test_request_context():
            assert flask.get_flashed_messages() == []

    shop.app.session_interface = Sessions()
    shop.run(job)


def test_blocks_nest_and_repeat(shop):
    def job(order):
        outer = shop.app.test_request_context("/a")
        for _ in range(2):
            with outer, shop.app.test_request_context("/b"):
                with outer:
                    assert request.path == "/a"
                assert request.path == "/b"
                assert order in shop.session
        assert not has_request_context()

    shop.run(job)


def test_an_app_context_in_the_block_has_its_own_session_and_keeps_the_request(shop):
    def job(order):
        with shop.app.test_request_context("/a"):
            shop.events.clear()
            with shop.app.app_context():
                assert (request.path, "tenant" in g, order in shop.session) == ("/a", False, False)
            assert shop.events == ["app pushed", "app ended", "app popped"]
            assert (request.path, g.tenant, order in shop.session) == ("/a", "acme", True)

    shop.run(job)


def test_the_request_of_another_app_has_its_own_context(shop, tmp_path):
    other = Flask("other", instance_path=str(tmp_path))
    other.config["JOBS_DEFAULT"] = "sync"
    Jobs(other)

    def job(order):
        with shop.app.test_request_context("/a"):
            with other.test_request_context("/b"):
                assert (flask.current_app.name, request.path, "tenant" in g) == ("other", "/b", False)
            assert (request.path, g.tenant) == ("/a", "acme")

    shop.run(job)


def test_a_job_that_runs_within_the_block_has_no_request(shop):
    seen = []
    mail = shop.jobs.task("mail")(lambda: seen.append(has_request_context()))

    def job(order):
        with shop.app.test_request_context("/a"):
            run_in_sync(shop.jobs, mail())
            seen.append(request.path)

    shop.run(job)

    assert seen == [False, "/a"]


def test_concurrent_tasks_keep_their_requests(shop):
    async def read(path):
        with shop.app.test_request_context(path):
            await asyncio.sleep(0)
            return await asyncio.to_thread(lambda: (request.path, g.tenant))

    async def job(order):
        assert await asyncio.gather(read("/a"), read("/b")) == [("/a", "acme"), ("/b", "acme")]
        assert not has_request_context()

    shop.run(job)


def test_a_copy_of_the_request_shares_the_context_except_in_another_thread(shop):
    def job(order):
        with shop.app.test_request_context("/a"), ThreadPoolExecutor() as pool:
            copies = [flask.copy_current_request_context(lambda: (request.path, g.get("tenant"))) for _ in range(2)]
            assert pool.submit(copies[0]).result() == ("/a", None)
        assert copies[1]() == ("/a", "acme")

    shop.run(job)


def test_the_test_client_shares_the_context(shop):
    @shop.app.get("/header")
    def add_header():
        flask.after_this_request(lambda response: flask.make_response(response, {"Tenant": g.tenant}))
        return flask.url_for("tenant")

    def job(order):
        with shop.app.test_client() as client:
            with client.session_transaction() as cookie:
                cookie["user"] = 1
            response = client.get("/header")
            assert (response.text, response.headers["Tenant"], session["user"]) == ("/tenant", "acme", 1)
            assert "Tenant" not in client.get("/tenant").headers
        assert order in shop.session
        assert not has_request_context()

    shop.run(job)


def test_a_streamed_response_keeps_the_request_and_the_context(shop):
    def generate():
        yield g.tenant
        with shop.app.app_context():
            yield request.path
        yield request.path

    def job(order):
        shop.app.add_url_rule("/stream", "stream", lambda: flask.stream_with_context(generate()))
        assert shop.app.test_client().get("/stream").text == "acme/stream/stream"
        assert order in shop.session
        assert not has_request_context()

    shop.run(job)


def test_an_async_view_shares_the_context(shop):
    pytest.importorskip("asgiref")

    @shop.app.get("/async")
    async def view():
        return g.tenant + request.path

    def job(order):
        assert shop.app.test_client().get("/async").text == "acme/async"

    shop.run(job)


def test_an_app_keeps_its_own_class_of_request_context(open_shop):
    class LocalizedContext(AppContext if HAS_MERGED_CONTEXTS else flask.ctx.RequestContext):
        def push(self):
            super().push()
            g.language = self.language

    class LocalizedApp(Flask):
        def request_context(self, environ):
            create = LocalizedContext.from_environ if HAS_MERGED_CONTEXTS else LocalizedContext
            context = create(self, environ)
            context.language = "de"
            return context

    def job(order):
        with shop.app.test_request_context() as context:
            assert isinstance(context, LocalizedContext)
            assert (g.tenant, g.language, order in shop.session) == ("acme", "de", True)

    shop = open_shop(app_class=LocalizedApp)
    shop.run(job)


def test_a_request_outside_a_job_is_left_to_flask(shop):
    def job(order):
        with shop.app.test_request_context():
            pass

    def describe_request(app):
        with app.app_context() as outer:
            g.tenant = "acme"
            with app.test_request_context() as context, app.app_context() as inner:
                has_request = has_request_context()
            with app.test_request_context():
                return type(outer), type(context), type(inner), has_request, "tenant" in g

    shop.run(job)

    assert describe_request(shop.app) == describe_request(Flask("plain"))


class FutureFlask(Flask):
    """Gives each request its own app context, in an object that has none of the private names of Flask 3.2."""

    @contextmanager
    def request_context(self, environ):
        with self.app_context(), super().request_context(environ):
            yield


@pytest.fixture
def future_shop(open_shop, monkeypatch):
    if not HAS_MERGED_CONTEXTS:
        monkeypatch.setattr(AppContext, "has_request", False, raising=False)
    return open_shop(app_class=FutureFlask)


def change_the_row_of_the_job(shop, order):
    order.total = 5
    shop.session.commit()


def leave_the_commit_to_the_job(shop, order):
    shop.session.execute(sa.update(shop.Order).values(total=5))


@pytest.mark.parametrize("write", [change_the_row_of_the_job, leave_the_commit_to_the_job])
def test_the_warning_about_a_lost_write_names_a_request_context_that_cannot_be_shared(future_shop, write, caplog):
    def job(order):
        with future_shop.app.test_request_context():
            write(future_shop, order)

    assert future_shop.run(job) == 0
    [warning] = find_warnings(caplog)
    assert "changes may have been lost" in warning
    assert "The job pushed a request context" in warning


def test_the_error_of_an_atomic_job_names_a_request_context_that_cannot_be_shared(future_shop, caplog):
    @future_shop.jobs.task("invoice", atomic=True)
    def invoice(order):
        with future_shop.app.test_request_context():
            leave_the_commit_to_the_job(future_shop, order)

    with future_shop.app.app_context():
        run_in_worker(future_shop.jobs, invoice(future_shop.session.get(future_shop.Order, 1)))

    assert "The job pushed a request context" in caplog.text


def test_a_shared_request_context_is_not_blamed_for_a_forgotten_commit(shop, caplog):
    def job(order):
        with shop.app.test_request_context():
            order.total = 5

    assert shop.run(job) == 0
    [warning] = find_warnings(caplog)
    assert "the job did not commit them" in warning
    assert "request context" not in warning
