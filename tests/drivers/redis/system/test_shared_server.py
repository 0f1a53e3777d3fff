"""The server is shared with other apps, out of memory, or configured as a cache."""

import logging

import pytest

from flask_jobs import Job, Limit, RateLimited, ThrottlesExceptions, WithoutOverlapping
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Counters, Hook, Progress, Release
from flask_jobs.driver.locks import Held, Holder
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.errors import ConfigurationError, StoreRefused
from flask_jobs.operations.notes.kinds import store_time
from flask_jobs.testing.contract.batches import batch, member
from flask_jobs.testing.contract.chains import chain
from flask_jobs.testing.contract.support import envelope, fail, id_list, pop, pop_one, push, release, room_for
from flask_jobs.testing.contract.unique_keys import digest, keyed
from tests.support.apps import InProcessShop, note
from tests.support.servers import keys_of, own_prefix, redis_server


@pytest.fixture
def full_server(tmp_path):
    """A server that `fill` can put over its memory limit."""
    with redis_server(tmp_path, "--save", "", "--maxmemory-policy", "noeviction") as server:
        yield server


def fill(server):
    # The current usage would not do as the limit, because it drops slightly whenever a connection closes.
    client = server.client()
    client.config_set("maxmemory", 1)
    client.close()


def test_a_full_server_rejects_a_push_and_stores_nothing(full_server, open_driver, prefix):
    driver = open_driver(full_server.url)
    push(driver, 2)
    before = keys_of(full_server.client(), prefix)
    fill(full_server)

    for pushes in (
        [Push(envelope())],
        [Push(envelope()) for _ in range(1_000)],
        [Push(envelope(queue="other"), due=After(5.0)), Push(envelope(queue="other"), front=True)],
    ):
        with pytest.raises(StoreRefused, match="maxmemory"):
            driver.push(pushes)

    assert keys_of(full_server.client(), prefix) == before
    assert driver.size("default") == Sizes(ready=2)
    assert driver.size("other") == Sizes()
    assert full_server.client().hlen(f"{{{prefix}:redis}}:jobs") == 2


def test_the_health_check_reports_a_full_server(full_server, open_driver):
    driver = open_driver(full_server.url)
    assert driver.problems() == []
    fill(full_server)

    (problem,) = driver.problems()

    assert problem.startswith("Jobs cannot be dispatched.")
    assert "maxmemory" in problem


def test_a_full_server_stores_no_part_of_a_unique_job_chain_or_batch(full_server, open_driver, prefix):
    driver = open_driver(full_server.url)
    plan = batch(2)
    driver.push_batch(plan)
    before = keys_of(full_server.client(), prefix)
    fill(full_server)

    for write in (
        lambda: driver.push([keyed()]),
        lambda: driver.push_chain(chain(3)),
        lambda: driver.push_batch(batch(3)),
        lambda: driver.add_to_batch(plan.id, [member(plan.id)]),
    ):
        with pytest.raises(StoreRefused, match="maxmemory"):
            write()

    assert keys_of(full_server.client(), prefix) == before
    assert driver.size("default") == Sizes(ready=2)
    assert driver.holder(digest(keyed())) is None
    assert driver.batch(plan.id).total == 2


def test_follow_up_jobs_are_stored_on_a_full_server(full_server, open_driver):
    driver = open_driver(full_server.url)
    continuing, stopped, plan, cancelled, unique = chain(2), chain(2), batch(1), batch(1), keyed()
    driver.push_chain(continuing)
    driver.push_chain(stopped)
    driver.push_batch(plan)
    driver.push_batch(cancelled)
    driver.push([unique])
    held = [pop_one(driver) for _ in range(5)]
    fill(full_server)

    settled = driver.settle([Ack(held[0]), fail(held[1]), Ack(held[2])])
    assert [one.envelope.name for one in settled.followed] == [
        continuing.links[1].envelope.name,
        *["shop.then", "shop.finally"],
        "shop.apologise",
    ]
    assert driver.cancel_batch(cancelled.id)
    assert driver.settle([fail(held[4])]).stale == ()
    assert driver.retry(held[4].envelope.id, again := new_id())
    assert driver.retry(held[1].envelope.id, new_id())
    assert driver.holder(digest(unique)) == again
    assert driver.cancel(continuing.links[1].envelope.id)
    assert driver.clear("callbacks") == 2
    assert driver.prune_batches(older_than=0.0) == 1

    assert driver.chain(continuing.id) is None
    assert driver.chain(stopped.id).link == 1


def test_workers_can_still_process_and_delete_jobs_on_a_full_server(full_server, open_driver):
    driver = open_driver(full_server.url)
    push(driver, 40)
    push(driver, 1, queue="retried")
    driver.settle([fail(pop_one(driver, "retried"))])
    fill(full_server)

    done = pop(driver, room=room_for(10)).reservations
    assert driver.settle([Ack(held) for held in done]).stale == ()
    exchange = driver.exchange([], ["default"], new_id(), room_for(10))
    first, second, *others = exchange.popped.reservations
    assert driver.renew(exchange.popped.reservations) == []
    assert driver.note_progress(first, Progress(1, 2))
    holder = Holder(first.envelope.id, first.receipt, first)
    assert driver.store.acquire("till", holder, seconds=60.0) == Held()
    assert driver.store.extend("till", holder, seconds=60.0)
    assert driver.settle([release(first, After(60.0)), fail(second)]).stale == ()
    driver.note_hook(second.envelope.id, Hook.RAN)
    assert driver.find_failed(second.envelope.id).hook is Hook.RAN
    token = new_id()
    pop(driver, room=room_for(5), token=token)
    assert len(driver.held(token)) == 5
    assert driver.recover(token) == 5
    assert driver.settle([Ack(held) for held in others]).stale == ()
    assert driver.retry(second.envelope.id, new_id())
    assert driver.flush() == 1
    driver.pause("other")
    assert driver.resume("other")

    assert driver.size("default") == Sizes(ready=21, delayed=1)
    assert driver.cancel(first.envelope.id)
    assert driver.clear("default") == 21


def test_middleware_and_failed_hooks_work_on_a_full_server(full_server, prefix, tmp_path):
    connection = {"driver": "redis", "url": full_server.url, "prefix": prefix}
    shop = InProcessShop("scoped_session", tmp_path, JOBS_DEFAULT="redis", JOBS_CONNECTIONS={"redis": connection})
    shop.jobs.limiter("cards", lambda job: Limit.per_hour(100))

    @shop.jobs.register("charge")
    class Charge(Job):
        max_attempts = 1

        def middleware(self):
            return [RateLimited("cards"), WithoutOverlapping("till"), ThrottlesExceptions("bank", max_exceptions=9)]

        def handle(self):
            note("charged")
            raise ConnectionError("the bank does not answer")

        def failed(self, error):
            note(type(error).__name__)

    with shop.context():
        shop.jobs.dispatch_many([Charge(), Charge()])
        fill(full_server)

        with pytest.raises(StoreRefused, match="maxmemory"):
            shop.jobs.dispatch(Charge())
        shop.work()

        assert shop.noted == ["charged", "ConnectionError"] * 2
        assert [failed.hook for failed in shop.driver().failed()] == [Hook.RAN] * 2
    shop.close()


def test_an_expired_lease_is_reclaimed_on_a_full_server(full_server, open_driver):
    driver = open_driver(full_server.url, retry_after=0.05)
    ids = push(driver, 3)
    for _ in ids:
        pop_one(driver)
    fill(full_server)

    taken = []
    while len(taken) < 3:
        for held in pop(driver).reservations:
            taken.append(held.envelope.id)
            driver.settle([Ack(held)])

    assert sorted(taken) == ids


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("allkeys-lru", "deletes jobs when"),
        ("volatile-lru", "deletes limits, locks and the ids of finished jobs"),
        ("noeviction", None),
    ],
)
def test_the_eviction_policy_warning_says_what_can_be_lost(tmp_path, open_driver, caplog, policy, expected):
    with redis_server(tmp_path, "--save", "", "--maxmemory-policy", policy) as server:
        driver = open_driver(server.url)
        with caplog.at_level(logging.WARNING):
            driver.prepare()
        problems = driver.problems()

    warned = [record.getMessage() for record in caplog.records]
    assert warned == [f"{problem} [eviction-policy]" for problem in problems]
    assert len(warned) == (expected is not None)
    assert all(expected in text and f"is {policy}. Set maxmemory-policy to noeviction" in text for text in warned)


def test_a_volatile_eviction_policy_loses_no_job(full_server, open_driver):
    driver = open_driver(full_server.url)
    full_server.client().config_set("maxmemory-policy", "volatile-random")
    push(driver, 3)
    push(driver, due=After(60.0))
    driver.settle([Ack(pop_one(driver))])
    driver.settle([fail(pop_one(driver))])
    fill(full_server)

    with pytest.raises(StoreRefused, match="maxmemory"):
        push(driver)

    assert driver.size("default") == Sizes(ready=1, delayed=1)
    assert driver.count_failed() == 1


def test_only_the_ids_of_finished_jobs_have_a_ttl(driver, client, prefix):
    push(driver, 3)
    push(driver, due=After(60.0))
    driver.settle([Ack(pop_one(driver))])
    driver.settle([fail(pop_one(driver))])
    driver.pause("default", seconds=60.0)
    driver.push_chain(chain())
    driver.push_batch(batch())
    driver.push([keyed()])

    expiring = {key for key in keys_of(client, prefix) if client.ttl(key) >= 0}

    assert expiring
    assert all(":ended:" in key for key in expiring)


def test_queued_jobs_with_evicted_data_fail_instead_of_being_redelivered(driver, client, prefix):
    ids = push(driver, 3)
    late = push(driver, due=After(0.0))
    client.hdel(f"{{{prefix}:redis}}:jobs", *ids)

    popped = pop(driver).reservations

    lost = driver.failed()
    assert id_list(popped) == late
    assert sorted(job.envelope.id for job in lost) == ids
    assert {(job.envelope.queue, job.envelope.body) for job in lost} == {("default", "")}
    assert "evicted" in lost[0].error.message
    assert driver.size("default") == Sizes(reserved=1)


def test_a_running_job_with_missing_data_becomes_a_failed_job(driver, client, prefix):
    push(driver, 2)
    first, second = pop_one(driver), pop_one(driver)
    client.delete(f"{{{prefix}:redis}}:jobs")

    stale = driver.settle(
        [Release(first, After(0.0), Counters(1), release(first, After(0.0)).entry), fail(second)]
    ).stale

    assert stale == ()
    assert driver.count_failed() == 2
    assert driver.size("default") == Sizes()


VALID_DATA = "0\x1f0\x1f0\x1f0\x1fshop.send\x1fdefault\x1f1700000000.0\x1f\x1f\x1f\x1f\x1fbody"


@pytest.mark.parametrize(
    "damaged",
    [
        b"",
        b"garbage",
        VALID_DATA.replace("0", "abc", 1).encode(),
        VALID_DATA.replace("1700000000.0", "soon").encode(),
        VALID_DATA.replace("1700000000.0", "17-0.0").encode(),
        VALID_DATA.replace("1700000000.0\x1f", "1700000000.0\x1f1.2.3").encode(),
        VALID_DATA.replace("default", "elsewhere").encode(),
    ],
)
def test_a_corrupt_job_fails_with_its_raw_data_and_blocks_no_other_job(driver, client, prefix, damaged):
    bad, good = push(driver, 2)
    client.hset(f"{{{prefix}:redis}}:jobs", bad, damaged)

    listed = driver.jobs("default")
    popped = pop(driver).reservations

    (failed_job,) = driver.failed()
    assert id_list(popped) == [good]
    assert good in [job.envelope.id for job in listed]
    assert (failed_job.envelope.id, failed_job.envelope.body) == (bad, damaged.decode())
    assert "cannot be read" in failed_job.error.message
    assert driver.size("default") == Sizes(reserved=1)


def test_a_running_job_with_corrupt_data_becomes_a_failed_job(driver, client, prefix):
    push(driver, 2)
    first, second = pop_one(driver), pop_one(driver)
    for held in (first, second):
        client.hset(f"{{{prefix}:redis}}:jobs", held.envelope.id, "garbage")

    stale = driver.settle(
        [Release(first, After(0.0), Counters(1), release(first, After(0.0)).entry), fail(second)]
    ).stale

    assert stale == ()
    assert driver.count_failed() == 2
    assert driver.size("default") == Sizes()


def test_listing_held_reservations_skips_corrupt_jobs(driver, client, prefix):
    bad, good = push(driver, 2)
    token = new_id()
    pop(driver, room=room_for(), token=token)
    client.hset(f"{{{prefix}:redis}}:jobs", bad, "garbage")

    held = driver.held(token)

    assert id_list(held) == [good]
    assert driver.recover(token, keep=[good]) == 1


def test_a_body_with_invalid_utf8_is_escaped_and_delivered(driver, client, prefix):
    (job_id,) = push(driver, 1)
    client.hset(f"{{{prefix}:redis}}:jobs", job_id, VALID_DATA.encode() + b"\xff")

    reservation = pop_one(driver)

    assert reservation.envelope.body == "body\\xff"


def test_apps_with_different_prefixes_are_isolated(open_driver, redis_url, client, prefix):
    with own_prefix(redis_url) as other_prefix:
        ours, theirs = open_driver(), open_driver(prefix=other_prefix)
        push(ours, 2)
        push(theirs, 3)
        theirs.settle([fail(pop_one(theirs))])
        before = {key: client.dump(key) for key in keys_of(client, other_prefix)}

        assert ours.queues() == ["default"]
        assert ours.clear("default") == 2
        assert ours.flush() == 0
        ours.pause("default")

        assert {key: client.dump(key) for key in keys_of(client, other_prefix)} == before
        assert pop(theirs).reservations


def test_two_connections_of_one_app_are_isolated(open_driver):
    one, two = open_driver(connection="one"), open_driver(connection="two")

    push(one)

    assert two.size("default") == Sizes()
    assert pop(two).reservations == ()


@pytest.mark.parametrize("prefix", ["", "a{b", "a}b", "a\nb"])
def test_a_prefix_that_would_break_the_hash_tag_is_rejected(redis_url, prefix):
    from flask_jobs.drivers.redis.driver import RedisDriver

    with pytest.raises(ConfigurationError, match="prefix"):
        RedisDriver(redis_url, prefix=prefix, connection="redis")


def test_all_keys_share_one_hash_tag(driver, client, prefix):
    sent = push(driver, 8)
    push(driver, front=True)
    push(driver, due=After(60.0))
    held = pop(driver, room=room_for(3)).reservations
    driver.settle([Ack(held[0]), release(held[1], After(60.0)), fail(held[2])])
    driver.pause("other")
    pop_one(driver)
    driver.push_chain(chain())
    driver.push_batch(batch(0))
    driver.push([keyed()])

    keys = {key.decode() for key in client.scan_iter(match=f"*{prefix}*", count=1_000)}

    assert sent
    assert keys == keys_of(client, prefix)
    assert all(key.startswith(f"{{{prefix}:redis}}:") for key in keys)


def test_a_full_server_accepts_the_record_of_a_running_job(full_server):
    driver = RedisDriver(full_server.url, prefix="shop", connection="redis")
    (job_id,) = push(driver)
    reservation = pop_one(driver)
    fill(full_server)

    driver.write_record(driver.claim_record(reservation), "result", 0)
    driver.delete_old_records()

    assert driver.find_record(job_id).text == "result"
    driver.close()


@pytest.mark.parametrize(
    "options",
    [("--rename-command", "TIME", ""), ("--user", "default", "on", "nopass", "~*", "+@all", "-time", "-info")],
)
def test_a_server_without_time_needs_the_local_clock(tmp_path, open_driver, options):
    with redis_server(tmp_path, "--save", "", *options) as server:
        driver, local = open_driver(server.url, clock="store"), open_driver(server.url, clock="local")

        for call in (push, store_time):
            with pytest.raises(StoreRefused, match="'clock' option to 'local'"):
                call(driver)
            assert call(local)
        assert local.problems() == []
