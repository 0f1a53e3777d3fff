"""The RabbitMQ driver, including broker, store and network failures."""

import datetime as dt
import gc
import json
import threading
import time
from itertools import pairwise

import amqp
import pytest
import time_machine

from flask_jobs import Access, Message, clock
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import PORTION
from flask_jobs.driver.envelope import Ack, After
from flask_jobs.driver.pushes import Push
from flask_jobs.driver.stored import Sizes
from flask_jobs.drivers.brokers import amqp_connection, rabbitmq
from flask_jobs.drivers.brokers.driver import through_broker
from flask_jobs.drivers.brokers.transport import BrokerMessage, SendUnconfirmed
from flask_jobs.drivers.database import DatabaseDriver, TableDriver, open_engine
from flask_jobs.errors import ConnectionLost, StoreRefused
from flask_jobs.testing.contract.support import envelope, pop, pop_ids, pop_one, push, release, room_for
from flask_jobs.worker.context import WorkerContext
from tests.support.apps import Note, note
from tests.support.brokers import ReusableRabbitMq, own_queues, required_rabbitmq
from tests.support.processes import free_port, wait_until
from tests.support.proxy import proxy_to

DAY = 86_400.0

ACKNOWLEDGE, PUBLISH = b"\x00\x3c\x00\x50", b"\x00\x3c\x00\x28"
"""The leading bytes of the frames for these AMQP methods."""


@pytest.fixture
def queues():
    with own_queues() as queues:
        yield queues


@pytest.fixture
def open_driver(tmp_path, queues):
    """A factory for drivers that share one SQLite file but have separate transports."""
    opened = []

    def open_driver(transport=None, url=f"sqlite:///{tmp_path / 'jobs.db'}", driver_class=TableDriver):
        driver = through_broker(driver_class)(open_engine(url), remember_ids=DAY, clock="local")
        driver.use_broker(transport or queues.transport(), queues=lambda: {"default"}, remember_ids=DAY)
        opened.append(driver)
        return driver

    yield open_driver
    for driver in opened:
        driver.close()


@pytest.fixture
def driver(open_driver):
    return open_driver()


@pytest.fixture
def inspector(queues):
    """A transport for inspecting the broker without consuming messages."""
    return queues.transport()


@pytest.fixture
def proxy(queues):
    with proxy_to(queues.port, is_redis=False) as proxy:
        yield proxy


class TestStoreBeforeAck:
    def test_job_stays_in_the_broker_until_a_worker_fetches_it(self, driver, inspector):
        ids = push(driver, 3)
        waiting = inspector.depth("default")

        assert waiting == 3
        assert pop_ids(driver, amount=4) == ids
        assert inspector.depth("default") == 0

    def test_redelivery_after_a_lost_ack_does_not_run_the_job_twice(self, open_driver, queues, proxy, driver):
        behind_proxy = open_driver(queues.transport(port=proxy.port))
        ids = push(driver, 2)
        proxy.cut_before(0, matching=ACKNOWLEDGE)

        popped = pop_ids(behind_proxy, amount=2)
        copies = pop_ids(driver, amount=3)

        assert (popped, copies) == (ids, [])
        assert proxy.cuts_made == 1


class TestStoreUnavailable:
    def test_nothing_is_received_while_the_store_is_unavailable(self, driver, open_driver, queues):
        push(driver)
        without_store = open_driver(url=f"postgresql+psycopg://user@127.0.0.1:{free_port()}/none")

        with pytest.raises(ConnectionLost):
            pop(without_store)
        with pytest.raises(ConnectionLost):
            without_store.wait(["default"], timeout=5.0, stopping=lambda: False)

        assert not queues.is_redelivered("default")
        assert pop(driver).reservations

    def test_no_messages_are_received_until_a_full_store_recovers(self, tmp_path, queues, open_driver):
        class FullTables(TableDriver):
            is_full = True

            def push(self, pushes):
                if self.is_full:
                    raise StoreRefused("the disk is full")
                return super().push(pushes)

        class Counting(ReusableRabbitMq):
            received = 0

            def receive(self, queues, most):
                found = super().receive(queues, most)
                self.received += len(found)
                return found

        transport = queues.transport(of=Counting)
        ids = push(open_driver(), 3)
        driver = open_driver(transport, driver_class=FullTables)

        popped = [pop(driver).reservations]
        wait_until(lambda: popped.append(pop(driver).reservations) or len(popped) > 100, what="many pops")
        driver.is_full = False

        assert set(popped) == {()}
        assert transport.received == 0
        wait_until(lambda: pop_ids(driver, amount=1) == ids[:1], what="the first job")
        assert pop_ids(driver, amount=3) == ids[1:]

    def test_push_fails_only_if_broker_and_store_are_both_unavailable(self, open_driver, queues):
        url = f"postgresql+psycopg://user@127.0.0.1:{free_port()}/none"
        only_broker, neither = open_driver(url=url), open_driver(queues.transport(port=free_port()), url=url)

        assert only_broker.push([Push(envelope())])[0].stored
        with pytest.raises(ConnectionLost):
            neither.push([Push(envelope())])


class TestBrokerUnavailable:
    def test_jobs_are_dispatched_and_run_while_the_broker_is_unavailable(self, open_driver, queues, caplog):
        driver = open_driver(queues.transport(port=free_port()))

        ids = push(driver) + push(driver, 2) + push(driver, due=After(0.0))

        assert pop_ids(driver, amount=5) == ids
        assert (
            len([line for line in caplog.messages if "trying again" in line]) == 2
        )  # one for sending, one for receiving

    def test_frozen_broker_delays_workers_only_briefly(self, open_driver, queues, proxy):
        driver = open_driver(queues.transport(port=proxy.port))
        push(driver)
        pop_one(driver)
        ids = push(driver, 5, front=True)
        proxy.freeze()

        start = clock.monotonic()

        popped = pop_ids(driver, amount=5)

        proxy.thaw()
        assert sorted(popped) == sorted(ids)
        assert clock.monotonic() - start < 4.0

    def test_broker_is_used_again_after_it_recovers(self, open_driver, queues, proxy, inspector):
        driver = open_driver(queues.transport(port=proxy.port))
        push(driver)
        proxy.cut_before(0, matching=PUBLISH)
        push(driver)

        pushed = push(driver)

        assert inspector.depth("default") == 3
        assert pop_ids(driver, amount=4)[-1:] == pushed


class TestHeartbeats:
    @pytest.fixture(autouse=True)
    def _one_second_heartbeat(self, monkeypatch):
        for module in (amqp_connection, rabbitmq):
            monkeypatch.setattr(module, "HEARTBEAT", 1)

    @pytest.mark.ci
    def test_worker_recovers_if_the_connection_times_out_during_a_job(self, driver, caplog):
        ids = push(driver, 30)
        first = pop_one(driver)

        time.sleep(4.0)  # simulates a job that holds the GIL

        assert driver.settle([Ack(first)]).stale == ()
        assert [first.envelope.id, *pop_ids(driver, amount=40)] == ids
        assert push(driver) == pop_ids(driver, amount=1)
        assert caplog.messages == []

    @pytest.mark.ci
    def test_idle_worker_keeps_its_connection(self, open_driver, driver, caplog):
        sending = threading.Timer(4.0, push, [open_driver()])
        sending.start()

        driver.wait(["default"], timeout=30.0, stopping=lambda: False)

        sending.join()
        assert len(pop_ids(driver, amount=1)) == 1
        assert caplog.messages == []


class TestUnconfirmedSend:
    def test_message_is_resent_after_a_lost_confirmation(self, open_driver, queues, proxy, inspector):
        driver = open_driver(queues.transport(port=proxy.port))
        push(driver)
        proxy.drop_reply(0, matching=PUBLISH)

        ids = push(driver)

        assert inspector.depth("default") == 3  # includes two copies of the second job
        assert pop_ids(driver, amount=4)[1:] == ids

    def test_duplicate_delivered_days_later_does_not_run_again(self, open_driver, queues):
        class Silent(ReusableRabbitMq):
            """Sends messages but never receives a confirmation."""

            def send(self, parcels):
                super().send(parcels)
                raise SendUnconfirmed("cut off")

        driver, sent = open_driver(queues.transport(of=Silent)), envelope()
        database = DatabaseDriver(driver.engine, remember_ids=DAY, clock="local")
        with time_machine.travel(dt.datetime.now(dt.UTC)) as traveller:
            driver.push([Push(sent)])
            database.settle([Ack(pop_one(database))])  # like a worker that does not consume from the broker
            traveller.shift(5 * DAY)

            popped = pop_ids(driver, amount=3)

        assert popped == []
        assert queues.transport().depth("default") == 0


class TestThreads:
    """Threads that dispatch concurrently share one connection and wait for its confirmations together."""

    @pytest.mark.parametrize("is_cut", [False, True])
    def test_jobs_from_many_threads_are_delivered_once(self, open_driver, queues, proxy, is_cut):
        driver = open_driver(queues.transport(port=proxy.port))
        ids = push(driver)
        threads = [threading.Thread(target=lambda: [ids.extend(push(driver)) for _ in range(10)]) for _ in range(8)]
        if is_cut:
            proxy.drop_reply(5, matching=PUBLISH)

        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        assert sorted(pop_ids(driver, amount=100)) == sorted(ids)
        assert proxy.cuts_made == is_cut


class TestPrefetch:
    def test_slow_jobs_leave_the_backlog_in_the_broker(self, driver, inspector):
        push(driver, 200)

        pop_ids(driver, amount=5)

        assert inspector.depth("default") >= 180

    def test_fast_jobs_are_fetched_in_large_chunks(self, driver, inspector):
        ids = push(driver, PORTION)
        popped, depths = [], []
        while reservations := pop(driver, room=room_for(50)).reservations:
            popped += [reservation.envelope.id for reservation in reservations]
            depths.append(inspector.depth("default"))

        assert popped == ids
        assert max(before - after for before, after in pairwise(depths)) >= 100

    def test_cancelled_subscriptions_do_not_leak_callbacks(self, queues):
        transport = queues.transport()
        for _ in range(20):
            transport.send([BrokerMessage("default", "1", "text")])
            transport.done(transport.listen(["default"], 10, lambda: False))

        remembered = [len(each.callbacks) for each in gc.get_objects() if isinstance(each, amqp.Channel)]

        assert max(remembered) < 20

    def test_stored_jobs_do_not_starve_a_higher_priority_queue(self, driver):
        push(driver, 200)
        pop(driver, "high", "default", room=room_for(50))  # fetches more jobs than it returns
        (urgent,) = push(driver, queue="high")

        wait_until(lambda: pop_ids(driver, "high", "default", amount=1) == [urgent], what="the job of the first queue")

        assert driver.size("default").ready


class TestPauseAndRelease:
    def test_jobs_in_a_paused_queue_stay_in_the_broker(self, driver, inspector):
        push(driver, 3)
        driver.pause("default")

        popped = pop(driver)
        driver.wait(["default"], timeout=0.1, stopping=lambda: False)

        assert (popped.reservations, inspector.depth("default")) == ((), 3)
        assert driver.size("default") == Sizes(ready=3)

    def test_released_job_does_not_return_to_the_broker(self, driver, inspector):
        push(driver)

        driver.settle([release(pop_one(driver), After(0.0))])

        assert inspector.depth("default") == 0
        assert pop_one(driver).attempt == 2


class TestWithAnApp:
    @pytest.fixture
    def shop(self, open_shop, queues):
        rabbit = {"driver": "rabbitmq", "url": required_rabbitmq(), "store": "database", "prefix": queues.prefix}
        return open_shop(JOBS_CONNECTIONS={"rabbit": rabbit | {"queue_type": "classic"}})

    @pytest.fixture(autouse=True)
    def _delete_app_queues(self, inspector):
        """Ensure that queues used only by the test app are also deleted on teardown."""
        for queue in ("default", "uploads"):
            inspector.depth(queue)

    def test_broker_worker_runs_jobs_from_both_the_broker_and_the_database(self, shop):
        with shop.context():
            shop.jobs.dispatch(Note("by the broker"), connection="rabbit")
            shop.jobs.dispatch(Note("by the database"), connection="database")
            shop.work("rabbit")

        assert sorted(shop.noted) == ["by the broker", "by the database"]

    def test_dispatch_is_deferred_until_commit(self, shop, inspector):
        with shop.context():
            order = shop.add_order()
            order.state = "paid"
            shop.session.flush()
            shop.jobs.dispatch(Note("after the commit"), connection="rabbit")
            before = inspector.depth("default")
            shop.session.commit()

        assert (before, inspector.depth("default")) == (0, 1)

    def test_job_with_an_explicit_id_bypasses_the_broker(self, shop, inspector):
        job_id = envelope().id
        with shop.context():
            for _ in range(2):
                shop.jobs.dispatch(Note("once"), connection="rabbit", id=job_id)

        assert inspector.depth("default") == 0
        assert shop.driver("database").size("default") == Sizes(ready=1)

    def test_unreadable_message_becomes_a_failed_job(self, shop, inspector):
        inspector.send([BrokerMessage("default", "7", "no job at all")])
        with shop.context():
            shop.jobs.dispatch(Note("next"), connection="rabbit")
            shop.work("rabbit")
            (failed,) = shop.driver("database").failed()

        assert failed.envelope.body == "no job at all"
        assert failed.error.type.endswith("MalformedEnvelope")
        assert shop.noted == ["next"]

    def test_status_includes_jobs_in_the_broker(self, shop):
        with shop.context():
            for connection in ("rabbit", "rabbit", "database"):
                shop.jobs.dispatch(Note("hello"), connection=connection)
        status = ["status", "--connection", "rabbit"]

        text = shop.app.test_cli_runner().invoke(jobs_cli, status).stdout
        read = json.loads(shop.app.test_cli_runner().invoke(jobs_cli, [*status, "--json"]).stdout)

        assert "In broker" in text
        assert read["queues"][0]["ready"] == 3

    def test_workers_do_not_consume_in_maintenance_mode(self, shop, inspector):
        with shop.context():
            shop.jobs.dispatch(Note("later"), connection="rabbit")
            shop.work("rabbit", stop_when_empty=False, max_time=0.2, context=WorkerContext(is_paused=lambda: True))

        assert inspector.depth("default") == 1

    def test_external_message_becomes_a_consumer_job(self, shop, inspector):
        @shop.jobs.consumer("uploads", connection="rabbit", max_attempts=1)
        def take_upload(message: Message) -> None:
            note(f"{message.id}: {json.loads(message.text)['key']}")

        copy = BrokerMessage("uploads", "7", '{"key": "a.png"}')
        inspector.send(
            [copy, copy, BrokerMessage("uploads", "8", "{"), BrokerMessage("uploads", "9", '{"v": 1, "name": "note"}')]
        )
        with shop.context():
            shop.work("rabbit", queues=("uploads",))
            failed = {job.envelope.name for job in shop.driver("rabbit").failed()}

        assert shop.noted == ["7: a.png"]
        assert failed == {"consumer:uploads"}

    def test_consumer_can_be_dispatched_directly(self, shop):
        @shop.jobs.consumer("uploads", connection="rabbit")
        def take_upload(message: Message) -> None:
            note(message.text)

        with shop.context():
            shop.jobs.dispatch(take_upload(Message("by hand")))
            shop.work("rabbit", queues=("uploads",))

        assert shop.noted == ["by hand"]


def test_dashboard_lists_a_queue_whose_jobs_are_only_in_the_broker(open_shop, queues):
    rabbit = {"driver": "rabbitmq", "store": "database", "url": required_rabbitmq(), "prefix": queues.prefix}
    shop = open_shop(JOBS_DEFAULT="rabbit", JOBS_CONNECTIONS={"rabbit": rabbit})
    shop.app.register_blueprint(shop.jobs.dashboard(authorize=lambda: Access("ada")), url_prefix="/ops")

    with shop.context():
        shop.jobs.dispatch(Note("x"), queue="letters")
    shown = shop.app.test_client().get("/ops/queues?json").json["queues"]

    assert {queue["queue"]: queue["in_broker"] for queue in shown}["letters"] == 1
