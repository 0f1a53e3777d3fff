"""Retrying with edited fields creates one new job, even if the form is submitted repeatedly."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from flask_jobs import InvalidArgument
from flask_jobs._internal.ids import new_id
from flask_jobs.app_state import BoundConnection
from flask_jobs.driver.stored import FailedJob
from flask_jobs.operations.jobs.edit import retry_edited
from tests.support.apps import Burst, InProcessShop


@pytest.fixture
def shop(open_shop: Callable[..., InProcessShop]) -> Any:
    shop = open_shop()
    with shop.context():
        shop.jobs.dispatch(Burst("one"))
        shop.work()
        yield shop


def retry(shop: InProcessShop, failed: FailedJob) -> str:
    return retry_edited(
        BoundConnection(shop.state, shop.state.connections.settings("database"), shop.driver()), failed, {"word": "two"}
    )


def test_submitting_an_edited_retry_twice_creates_one_job(shop: InProcessShop) -> None:
    (failed,) = shop.driver().failed()

    first, second = retry(shop, failed), retry(shop, failed)

    assert first == second
    assert len(shop.stored()) == 1
    assert shop.driver().failed() == []


def test_resubmitting_after_the_retry_has_finished_creates_no_job(shop: InProcessShop) -> None:
    (failed,) = shop.driver().failed()
    retry(shop, failed)
    shop.work()
    noted = len(shop.noted)

    retry(shop, failed)
    shop.work()

    assert len(shop.noted) == noted


def test_already_retried_job_is_not_retried_again(shop: InProcessShop) -> None:
    (failed,) = shop.driver().failed()
    shop.driver().retry(failed.envelope.id, new_id())

    with pytest.raises(InvalidArgument, match="in the meantime"):
        retry(shop, failed)

    assert len(shop.stored()) == 1
