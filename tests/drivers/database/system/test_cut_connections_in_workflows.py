"""The connection is cut at each message of a chain or batch operation. Each follow-up job is stored exactly once."""

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.stored import Sizes
from flask_jobs.errors import ConnectionLost
from flask_jobs.testing.contract.batches import batch, member
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import fail, pop_one
from flask_jobs.testing.contract.unique_keys import digest, keyed
from tests.support.proxy import proxy_to

both_cuts = pytest.mark.parametrize("cut", ["cut_before", "drop_reply"])


@pytest.fixture
def proxy(engine):
    with proxy_to(engine.url.port or (5432 if engine.dialect.name == "postgresql" else 3306), is_redis=False) as proxy:
        yield proxy


@pytest.fixture
def proxied(engine, proxy, open_driver):
    """A driver behind the proxy."""
    return open_driver(engine.url.set(host="127.0.0.1", port=proxy.port), notify=False)


@pytest.fixture
def cut_and_retry(proxied, proxy):
    """Run a step, cut its connection at the given message, and retry until it succeeds."""

    def run(step, cut, message):
        proxied.size("default")  # connect first, so that only the step's messages are counted
        getattr(proxy, cut)(message, matching=b"")
        for _ in range(3):
            try:
                return step()
            except ConnectionLost:
                continue
            finally:
                proxy.heal()
        raise AssertionError("lost again and again")

    return run


def each_message(proxy, *, limit=40):
    """Yield message indexes until the step finishes without reaching the cut."""
    for message in range(limit):
        yield message
        if proxy.cuts_made == message:
            return
    raise AssertionError("the step has no end")


def drain(driver):
    """Run all waiting jobs, and return their names in order."""
    names = []
    while reservations := driver.pop(["default", "callbacks"], new_id(), Room()).reservations:
        names.append(reservations[0].envelope.name)
        driver.settle([Ack(reservations[0], skipped=True)])
    return names


@both_cuts
def test_an_interrupted_ack_stores_the_next_link_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = chain(3)
        driver.push_chain(plan)
        done = Ack(pop_one(driver))

        stale = cut_and_retry(lambda done=done: proxied.settle([done]).stale, cut, message)

        stored = driver.chain(plan.id)
        assert stale == ()
        assert (stored.link, stored.job_id) == (2, plan.links[1].envelope.id)
        assert stored.waiting == (plan.links[2].envelope,)
        assert driver.size("default") == Sizes(ready=1)
        assert len(drain(driver)) == 2
        assert driver.chain(plan.id) is None
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_exchange_acks_once_and_the_popped_job_is_recovered(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = chain(2)
        driver.push_chain(plan)
        done, tokens = Ack(pop_one(driver)), []

        def exchange(done=done, tokens=tokens):
            tokens.append(new_id())
            return proxied.exchange([done], ["default"], tokens[-1], Room())

        result = cut_and_retry(exchange, cut, message)
        for token in tokens:
            driver.recover(token)

        assert result.stale == ()
        assert driver.size("default") == Sizes(ready=1)
        again = pop_one(driver)
        assert (again.envelope, again.attempt) == (plan.links[1].envelope, 1)
        driver.settle([Ack(again)])
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_failure_stores_the_catch_job_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = chain(2)
        driver.push_chain(plan)
        failed = fail(pop_one(driver))

        stale = cut_and_retry(lambda failed=failed: proxied.settle([failed]).stale, cut, message)

        stored = driver.chain(plan.id)
        assert stale == ()
        assert (stored.link, stored.catch) == (1, None)
        assert drain(driver) == ["shop.apologise"]
        assert driver.forget(plan.links[0].envelope.id)
        assert driver.chain(plan.id) is None
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_chain_push_stores_the_whole_chain_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = chain(3)

        cut_and_retry(lambda plan=plan: proxied.push_chain(plan), cut, message)

        assert driver.chain(plan.id).waiting == tuple(link.envelope for link in plan.links[1:])
        assert driver.size("default") == Sizes(ready=1)
        driver.clear("default")
        assert driver.chain(plan.id) is None
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_retry_resumes_the_chain_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = chain(2, catch=False)
        driver.push_chain(plan)
        driver.settle([fail(pop_one(driver))])
        old, new = plan.links[0].envelope.id, new_id()

        cut_and_retry(lambda old=old, new=new: proxied.retry(old, new), cut, message)

        assert driver.chain(plan.id).job_id == new
        assert driver.count_failed() == 0
        assert len(drain(driver)) == 2
        assert driver.chain(plan.id) is None
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_ack_of_the_last_member_finishes_the_batch_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = batch(2)
        driver.push_batch(plan)
        driver.settle([Ack(pop_one(driver))])
        done = Ack(pop_one(driver))

        stale = cut_and_retry(lambda done=done: proxied.settle([done]).stale, cut, message)

        stored = driver.batch(plan.id)
        assert stale == ()
        assert (stored.total, stored.pending, stored.done, stored.callbacks) == (2, 0, 2, 2)
        assert drain(driver) == ["shop.then", "shop.finally"]
        assert driver.batch(plan.id).callbacks == 0
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_batch_push_stores_the_whole_batch_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = batch(3)

        cut_and_retry(lambda plan=plan: proxied.push_batch(plan), cut, message)

        stored = driver.batch(plan.id)
        assert (stored.total, stored.pending, stored.is_whole) == (3, 3, True)
        assert drain(driver)[3:] == ["shop.then", "shop.finally"]
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_add_to_a_batch_counts_each_member_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = batch(1)
        driver.push_batch(plan)
        more = [member(plan.id), member(plan.id)]

        cut_and_retry(lambda plan=plan, more=more: proxied.add_to_batch(plan.id, more), cut, message)

        assert (driver.batch(plan.id).total, driver.size("default")) == (3, Sizes(ready=3))
        assert drain(driver)[3:] == ["shop.then", "shop.finally"]
    assert proxy.cuts_made > 3


@both_cuts
def test_an_interrupted_cancellation_counts_the_member_once(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        plan = batch(2)
        driver.push_batch(plan)

        cut_and_retry(lambda plan=plan: proxied.cancel(plan.members[0].envelope.id), cut, message)

        stored = driver.batch(plan.id)
        assert (stored.pending, stored.skipped) == (1, 1)
        assert len(drain(driver)) == 3
    assert proxy.cuts_made > 3


@both_cuts
def test_retrying_an_interrupted_unique_push_is_not_treated_as_a_duplicate(driver, proxied, proxy, cut_and_retry, cut):
    for message in each_message(proxy):
        push = keyed()

        (result,) = cut_and_retry(lambda push=push: proxied.push([push]), cut, message)

        assert result.holder is None
        assert driver.holder(digest(push)) == push.envelope.id
        assert driver.size("default") == Sizes(ready=1)
        driver.clear("default")
        assert driver.holder(digest(push)) is None
    assert proxy.cuts_made > 0
