"""Evicted, deleted or corrupt Redis keys break no operation, and affect only their own chain, batch or job."""

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, Key, Ties
from flask_jobs.driver.pushes import Push, Pushed, Role
from flask_jobs.driver.stored import Sizes
from flask_jobs.testing.contract.batches import batch, member
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import envelope, fail, id_list, pop, pop_one, push, room_for
from flask_jobs.testing.contract.unique_keys import digest, keyed
from tests.support.servers import keys_of


@pytest.fixture
def key(prefix):
    """A function that returns the full name of one of the connection's keys."""
    return lambda name: f"{{{prefix}:redis}}:{name}"


def reserve(driver, amount):
    """Pop `amount` jobs one at a time, in push order."""
    return [pop_one(driver) for _ in range(amount)]


def test_a_unique_key_whose_job_is_missing_is_free(driver, client, key):
    lost, following = keyed(), keyed()
    driver.push([lost])
    client.hdel(key("jobs"), lost.envelope.id)

    assert driver.holder(digest(lost)) is None
    assert driver.push([following]) == [Pushed(following.envelope.id)]
    assert driver.holder(digest(lost)) == following.envelope.id


@pytest.mark.parametrize("damaged", ["", "\x1f", "garbage", "garbage\x1fsoon"])
def test_a_corrupt_unique_key_blocks_no_job(driver, client, key, damaged):
    first, following = keyed(), keyed()
    driver.push([first])
    client.hset(key("keys"), digest(first), damaged)
    held = pop_one(driver)

    assert driver.push([following]) == [Pushed(following.envelope.id)]
    assert driver.settle([Ack(held)]).stale == ()
    assert driver.holder(digest(first)) == following.envelope.id


def test_a_job_with_corrupt_workflow_metadata_fails_and_keeps_its_raw_data(driver, client, key):
    bad, good = keyed(), keyed("invoice:8")
    driver.push([bad, good])
    intact = client.hget(key("jobs"), bad.envelope.id)
    client.hset(key("jobs"), bad.envelope.id, intact.replace(b"\x1d", b"", 1))

    popped = pop(driver).reservations

    (failed_job,) = driver.failed()
    assert id_list(popped) == [good.envelope.id]
    assert failed_job.envelope.id == bad.envelope.id
    assert failed_job.envelope.body.encode() == intact.replace(b"\x1d", b"", 1)
    assert driver.push([again := keyed()]) == [Pushed(again.envelope.id)]


def test_invalid_values_in_well_formed_workflow_metadata_do_not_block_jobs(driver, client, key):
    odd = keyed(seconds=5.0)
    driver.push([odd, keyed("invoice:8")])
    intact = client.hget(key("jobs"), odd.envelope.id)
    client.hset(key("jobs"), odd.envelope.id, intact.replace(b"\x1d5.0\x1d", b"\x1d5.0.0\x1d", 1))

    held = reserve(driver, 2)

    assert held[0].envelope.id == odd.envelope.id
    assert driver.settle([Ack(one) for one in held]).stale == ()
    assert driver.size("default") == Sizes()


def test_a_corrupt_member_counts_as_failed_and_frees_its_key(driver, client, key):
    plan = batch(2, key=Key("k" * 64, "invoice:7"), allow_failures=True)
    driver.push_batch(plan)
    damaged = plan.members[0].envelope.id
    client.hset(key("jobs"), damaged, client.hget(key("jobs"), damaged).replace(b"0", b"x", 1))

    driver.settle([Ack(pop_one(driver))])

    stored = driver.batch(plan.id)
    assert (stored.pending, stored.done, stored.failed) == (0, 1, 1)
    assert driver.holder("k" * 64) is None
    assert [held.envelope.name for held in reserve_all(driver, "callbacks")] == ["shop.catch", "shop.finally"]
    assert driver.forget(damaged)
    assert driver.batch(plan.id).skipped == 1


def reserve_all(driver, queue):
    held = []
    while popped := pop(driver, queue).reservations:
        held += popped
    return held


@pytest.mark.parametrize("damage", ["gone", "wrong type", "no link"])
def test_a_chain_with_missing_data_stops_without_affecting_others(driver, client, key, damage):
    lost, intact = chain(3), chain(2)
    driver.push_chain(lost)
    driver.push_chain(intact)
    held = reserve(driver, 2)
    name = key(f"chain:{lost.id}")
    if damage == "no link":
        client.hdel(name, "link")
    else:
        client.delete(name)
        if damage == "wrong type":
            client.set(name, "garbage")

    settled = driver.settle([Ack(one) for one in held])

    assert settled.stale == ()
    assert [one.envelope.id for one in settled.followed] == [intact.links[1].envelope.id]
    assert driver.size("default") == Sizes(ready=1)


@pytest.mark.parametrize(
    "damage", [None, "", "garbage", "id\x1fdefault\x1f\x1f+\x1f\x1fname\x1f\x1f\x1f\x1fbody", "id\x1fa b\x1f\x1f"]
)
def test_a_corrupt_next_link_becomes_a_failed_job(driver, client, key, damage):
    lost, intact = chain(3), chain(2)
    driver.push_chain(lost)
    driver.push_chain(intact)
    held = reserve(driver, 2)
    name = key(f"chain:{lost.id}")
    if damage is None:
        client.hdel(name, "2")
    else:
        client.hset(name, "2", damage)

    stored = driver.chain(lost.id)
    settled = driver.settle([Ack(one) for one in held])

    (failed_job,) = driver.failed()
    assert stored is None or damage is not None
    assert settled.stale == ()
    assert [one.envelope.id for one in settled.followed] == [intact.links[1].envelope.id]
    assert (failed_job.envelope.id, failed_job.envelope.body) == (lost.id, damage or "")
    assert driver.chain(lost.id) is None
    assert driver.size("default") == Sizes(ready=1)


@pytest.mark.parametrize("damage", ["gone", "wrong type", "no number"])
def test_members_of_a_batch_with_missing_data_can_be_settled(driver, client, key, damage):
    lost, intact = batch(2), batch(1)
    driver.push_batch(lost)
    driver.push_batch(intact)
    held = reserve(driver, 3)
    name = key(f"batch:{lost.id}")
    if damage == "no number":
        client.hset(name, "pending", "many")
    else:
        client.delete(name)
        if damage == "wrong type":
            client.set(name, "garbage")

    settled = driver.settle([Ack(held[0]), fail(held[1]), Ack(held[2])])

    assert settled.stale == ()
    assert [one.envelope.name for one in settled.followed] == ["shop.then", "shop.finally"]
    assert driver.batch(lost.id) is None
    assert [stored.id for stored in driver.batches()] == [intact.id]
    assert driver.add_to_batch(lost.id, [member(lost.id)]) is None
    assert not driver.cancel_batch(lost.id)


def test_listing_batches_skips_batches_with_missing_data(driver, client, key):
    plans = [batch(1) for _ in range(4)]
    for plan in plans:
        driver.push_batch(plan)
    for plan in plans[2:]:
        client.delete(key(f"batch:{plan.id}"))

    assert [stored.id for stored in driver.batches(limit=2)] == [plans[1].id, plans[0].id]


def test_a_corrupt_callback_becomes_a_failed_job_and_the_others_run(driver, client, key):
    plan = batch(1)
    driver.push_batch(plan)
    client.hset(key(f"batch:{plan.id}"), Role.THEN.value, "garbage")

    settled = driver.settle([Ack(pop_one(driver))])

    (failed_job,) = driver.failed()
    assert [one.envelope.name for one in settled.followed] == ["shop.finally"]
    assert (failed_job.envelope.id, failed_job.envelope.body) == (plan.id, "garbage")
    assert driver.batch(plan.id).callbacks == 1


def test_finished_workflows_leave_no_keys_behind(driver, client, prefix):
    finished, ended, plan, unique = chain(2), chain(2), batch(2), keyed()
    driver.push_chain(finished)
    driver.push_chain(ended)
    driver.push_batch(plan)
    driver.push([unique])
    held = {one.envelope.id: one for one in reserve(driver, 5)}
    driver.settle([fail(held.pop(ended.links[0].envelope.id)), *map(Ack, held.values())])
    driver.settle([Ack(one) for one in reserve(driver, 2)])  # the last link and the catch
    driver.clear("callbacks")
    driver.forget(ended.links[0].envelope.id)
    driver.prune_batches(older_than=0.0)

    left = {name.partition("}:")[2].partition(":")[0] for name in keys_of(client, prefix)}

    assert left <= {"ended", "queues", "failed", "history"}
    assert driver.count_failed() == 0


def test_the_text_of_a_unique_key_may_contain_any_character(driver):
    text = 'invoice "7"\x1f\x1d\x1e\n\x00 ü \ud800'
    unique = Push(envelope(ties=Ties(key=Key("k" * 64, text, until_processing=True, seconds=2.5))))
    driver.push([unique])

    assert pop_one(driver).envelope == unique.envelope


def test_a_bulk_ack_pushes_all_follow_up_jobs(driver):
    plans = [batch(1) for _ in range(400)]
    for plan in plans:
        driver.push_batch(plan)
    held = []
    while popped := pop(driver, room=room_for(1_000)).reservations:
        held += popped

    followed = driver.settle([Ack(one) for one in held]).followed

    assert len(followed) == 800
    assert driver.size("callbacks") == Sizes(ready=800)


def test_clear_removes_jobs_in_chunks_and_updates_their_chains_and_batches(driver):
    plan, chains = batch(250, allow_failures=True), [chain(2) for _ in range(3)]
    driver.push_batch(plan)
    for one in chains:
        driver.push_chain(one)
    push(driver, 20)

    cleared = [driver.clear("default", limit=130) for _ in range(4)]

    assert cleared == [130, 130, 13, 0]
    assert driver.batch(plan.id).skipped == 250
    assert [driver.chain(one.id) for one in chains] == [None, None, None]
    assert [one.envelope.name for one in reserve_all(driver, "callbacks")] == ["shop.then", "shop.finally"]


def test_a_bulk_retry_skips_a_failed_job_whose_key_is_held(driver):
    blocked = keyed()
    driver.push([blocked])
    driver.settle([fail(pop_one(driver))])
    holder = keyed()
    driver.push([holder])
    others = push(driver, 3, queue="other")
    for _ in others:
        driver.settle([fail(pop_one(driver, "other"))])

    upto, retried = driver.newest_failed(), []
    while chunk := driver.retry_many(new_id, upto=upto, limit=1):
        retried += [old for old, _ in chunk]

    assert retried == others
    assert [job.envelope.id for job in driver.failed()] == [blocked.envelope.id]
