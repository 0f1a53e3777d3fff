"""Cancelling the first job of a partition inside a transaction."""

from tests.support.apps import Order

from .conftest import Stage


def test_cancelling_a_job_unblocks_its_partition_after_the_commit(queued: Stage) -> None:
    @queued.shop.jobs.task("book", partition_key=lambda: "account")
    def book() -> None: ...

    first, _ = queued.dispatch(book()), queued.dispatch(book())
    queued.shop.session.add(Order())
    queued.shop.jobs.cancel(first)

    queued.shop.session.commit()

    sizes = queued.driver.size("default")
    assert (sizes.ready, sizes.waiting) == (1, 0)
