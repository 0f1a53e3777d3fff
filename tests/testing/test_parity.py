"""A view has its production result in a test, unless a warning or the manual tells the difference."""

import warnings
from contextlib import ExitStack, nullcontext
from pathlib import Path

import pytest

from flask_jobs import UnreliableTestWarning
from tests.support.apps import KINDS, Note, Order
from tests.support.flask_versions import HAS_MERGED_CONTEXTS, needs_shared_context
from tests.support.servers import own_prefix, required_redis
from tests.testing.views import VIEWS

ROOT = Path(__file__).parents[2]
MANUAL = (ROOT / "docs/guides/testing.md").read_text("utf-8").partition("## Differences from production")[2]


@pytest.fixture
def visit(open_shop, travel):
    """Requests a view and then one that commits, and runs the jobs. Returns the result and the warnings."""

    def visit(view, store, *, holds_context, kind="flask_sqlalchemy"):
        with ExitStack() as stack:
            config = {"JOBS_DEFAULT": "database" if store in ("sqlite", "fake") else store, **view.config}
            if store == "redis":
                prefix = stack.enter_context(own_prefix(required_redis()))
                config["JOBS_CONNECTIONS"] = {"redis": {"url": required_redis(), "prefix": prefix}}
            pools = {"main": {"queue": "high,default"}}
            shop = open_shop(kind, TESTING=True, PROPAGATE_EXCEPTIONS=False, JOBS_POOLS=pools, **config)
            shop.app.add_url_rule("/", "view", lambda: str(len([step(shop) for step in view.steps])))
            shop.app.add_url_rule("/commit", "commit", lambda: str(shop.session.commit()))
            with shop.context():
                fake = stack.enter_context(shop.jobs.fake()) if store == "fake" else None
            caught = stack.enter_context(warnings.catch_warnings(record=True))
            warnings.simplefilter("always", UnreliableTestWarning)
            with shop.context() if holds_context else nullcontext():
                status = shop.app.test_client().get("/").status_code
                shop.app.test_client().get("/commit")
                if fake is not None:
                    fake.drain()
                elif store != "sync":
                    with shop.context():
                        list(iter(lambda: shop.jobs.work_one("high", "default"), None))
            return (status, shop.noted), " ".join(str(each.message) for each in caught)

    return visit


@pytest.mark.ci
@pytest.mark.parametrize("name", VIEWS)
def test_each_difference_is_warned_about_or_documented(visit, name):
    view = VIEWS[name]
    for store in ("sqlite", "redis", "fake", "sync"):
        for holds_context in (False, True):
            result, warned = visit(view, store, holds_context=holds_context)

            is_same, case = result == (view.status, view.ran), (store, holds_context, result, warned)
            if store in view.differs:
                assert not is_same, case
                assert view.differs[store] in MANUAL
            elif store != "fake" and not holds_context:
                assert (is_same, warned) == (True, ""), case
            elif name != "after a lock":
                assert is_same != bool(warned), case
            else:  # the job runs either way, but a held context delays it until the commit
                assert (is_same, bool(warned)) == (True, holds_context and not HAS_MERGED_CONTEXTS), case


@pytest.mark.parametrize(
    ("name", "text"),
    [
        pytest.param("no commit", "Production discards the jobs", marks=needs_shared_context),
        pytest.param("no commit, stored", "Production stores the jobs without the changes", marks=needs_shared_context),
        pytest.param("abort", "Production discards them, because the request failed", marks=needs_shared_context),
        pytest.param("after a lock", "Production stores them when the request ends", marks=needs_shared_context),
        ("run now under the lock", "raises StoreRefused"),
        ("no secret key", "raises ConfigurationError"),
    ],
)
def test_the_warning_says_what_production_would_do(visit, name, text):
    for kind in KINDS:
        assert text in visit(VIEWS[name], "fake", holds_context=True, kind=kind)[1]


@needs_shared_context
def test_a_request_is_not_blamed_for_the_tests_own_jobs_and_changes(shop, jobs):
    shop.app.add_url_rule("/", "idle", str)
    shop.app.add_url_rule("/send", "send", lambda: jobs.dispatch(Note("b")).id)
    shop.session.add(Order())
    with shop.app.test_request_context():
        jobs.dispatch(Note("a"))

    shop.app.test_client().get("/")
    with pytest.warns(UnreliableTestWarning, match="changes from before the request"):
        shop.app.test_client().get("/send")
