"""Assertions called on the `FakeQueue` class instead of an instance."""

from collections.abc import Callable

import pytest

from flask_jobs import ConfigurationError, FakeQueue
from tests.support.apps import InProcessShop, Note


def test_class_level_assertions_use_the_innermost_fake(jobs_shop: InProcessShop) -> None:
    with jobs_shop.jobs.fake() as outer:
        jobs_shop.jobs.dispatch(Note("a"))
        with jobs_shop.jobs.fake():
            FakeQueue.assert_pushed(outer, Note)
            with pytest.raises(AssertionError, match="Note was not pushed"):
                FakeQueue.assert_pushed(Note)
        FakeQueue.assert_pushed_once(job=Note)


def test_assertions_without_an_active_fake_explain_how_to_start_one(jobs_shop: InProcessShop) -> None:
    with jobs_shop.jobs.fake():
        pass

    for name in (name for name in vars(FakeQueue) if name.startswith("assert_")):
        with pytest.raises(ConfigurationError, match=r"jobs_fake.*jobs\.fake\(\)"):
            getattr(FakeQueue, name)()


def test_fake_default_connection_takes_precedence_over_a_fake_in_a_different_app(
    jobs_shop: InProcessShop, open_shop: Callable[..., InProcessShop]
) -> None:
    other = open_shop(JOBS_DEFAULT="fake")
    with jobs_shop.jobs.fake(), other.context():
        other.jobs.dispatch(Note("a"))

        FakeQueue.assert_count(1)
