"""A full store, a foreign message or an unavailable queue does not use up healthy messages' delivery attempts."""

import json
import struct

import amqp
import pytest

from flask_jobs import Message
from flask_jobs.cli import jobs_cli
from flask_jobs.drivers.brokers import amqp_publisher
from flask_jobs.drivers.brokers import driver as broker_driver
from flask_jobs.drivers.brokers.amqp_connection import Address, AmqpConnection
from flask_jobs.drivers.brokers.transport import BrokerMessage, NotSent, SendUnconfirmed
from flask_jobs.drivers.database import TableDriver, open_engine
from flask_jobs.errors import StoreRefused
from flask_jobs.testing.contract.support import pop_ids, push
from tests.support.apps import Note
from tests.support.brokers import own_queues, required_rabbitmq
from tests.support.processes import wait_until
from tests.support.proxy import proxy_to

QUORUM = {"x-queue-type": "quorum"}
BINARY = bytes(range(256))
PARCEL = BrokerMessage("default", "1", "text")


class LimitedStore(TableDriver):
    """Rejects the pushes for which `rejects` returns true."""

    rejections = 0

    def rejects(self, envelope):
        return False

    def push(self, pushes):
        if any(self.rejects(each.envelope) for each in pushes):
            self.rejections += 1
            raise StoreRefused("no space left")
        return super().push(pushes)


@pytest.fixture
def queues(monkeypatch):
    monkeypatch.setattr(broker_driver, "_FETCH_TIMEOUT", 30.0)
    monkeypatch.setattr(broker_driver, "_IDLE_FETCH_TIMEOUT", 30.0)
    with own_queues() as queues:
        yield queues


@pytest.fixture
def channel(queues):
    """A channel that stands in for an external program."""
    with Address.of(required_rabbitmq(), "url").connect() as connection:
        connection.confirm_publish = True
        channel = connection.channel()
        yield channel
        for queue in ("default", "other"):
            channel.queue_delete(queues.prefix + queue)


@pytest.fixture
def declare(channel, queues):
    return lambda arguments=None, queue="default": channel.queue_declare(
        queues.prefix + queue, durable=True, auto_delete=False, arguments=arguments
    )


@pytest.fixture
def driver(tmp_path, queues):
    driver = broker_driver.through_broker(LimitedStore)(open_engine(f"sqlite:///{tmp_path / 'jobs.db'}"))
    driver.use_broker(queues.transport(), queues=lambda: {"default"}, remember_ids=600.0)
    yield driver
    driver.close()


@pytest.fixture
def shop(open_shop, queues):
    rabbit = {"driver": "rabbitmq", "url": required_rabbitmq(), "store": "database", "prefix": queues.prefix}
    return open_shop(JOBS_DEFAULT="rabbit", JOBS_CONNECTIONS={"rabbit": rabbit})


class TestFullStore:
    @pytest.mark.parametrize(
        "read",
        [lambda d: d.jobs("default"), lambda d: d.all_jobs(), lambda d: d.jobs_in_order(), lambda d: d.find("x")],
    )
    def test_reads_do_not_consume_messages_while_the_store_is_nearly_full(self, driver, queues, read):
        pop_ids(driver, amount=1)
        push(driver, 3)
        driver.rejects = lambda envelope: envelope.body

        assert not read(driver)
        assert queues.transport().depth("default") == 3
        assert not queues.is_redelivered("default")

    def test_worker_holds_its_messages_until_the_store_has_space(self, driver, declare):
        declare(QUORUM | {"x-delivery-limit": 0})
        popped = pop_ids(driver, amount=1)
        ids = push(driver, 3)
        driver.rejects = lambda envelope: True

        wait_until(lambda: pop_ids(driver, amount=1) or driver.rejections > 4, what="several attempts")
        del driver.rejects
        wait_until(lambda: popped.extend(pop_ids(driver, amount=3)) or len(popped) == 3, what="the jobs")

        assert popped == ids
        assert driver.queues() == ["default"]

    def test_clear_frees_the_store_and_reports_what_is_left_in_the_broker(self, driver, queues):
        push(driver, 2, front=True)
        driver.rejects = lambda envelope: True

        assert [driver.clear("default"), driver.clear("default")] == [2, 0]
        push(driver)
        with pytest.raises(StoreRefused, match="too full"):
            driver.clear("default")
        assert not queues.is_redelivered("default")

    def test_rejected_messages_stay_in_the_broker_without_blocking_others(self, driver, queues, declare):
        ids = push(driver, 4)
        driver.rejects = lambda envelope: envelope.id in ids[:2]

        popped = pop_ids(driver, amount=4)
        later = push(driver)

        assert popped + pop_ids(driver, amount=1) == ids[2:] + later
        queues.disconnect()
        wait_until(lambda: declare().message_count == 2, what="the rejected messages")


class TestDeliveryLimit:
    def check(self, shop, *options):
        shop.driver().prepare()
        return shop.app.test_cli_runner().invoke(jobs_cli, ["check", *options])

    def test_new_queue_is_declared_with_the_maximum_delivery_limit(self, shop, declare):
        with shop.context():
            shop.jobs.dispatch(Note("x"))

        assert declare(QUORUM | {"x-delivery-limit": 2147483647}).message_count == 1
        assert "Warning" not in self.check(shop).output

    def test_existing_queue_is_reused_and_check_suggests_a_policy(self, shop, declare):
        declare(QUORUM)
        with shop.context():
            shop.jobs.dispatch(Note("x"))

        assert declare(QUORUM).message_count == 1
        result = self.check(shop)
        assert result.exit_code == 0
        assert "rabbitmqctl set_policy" in result.output
        assert len(json.loads(self.check(shop, "--json").stdout)["warnings"]) == 1

    def test_a_classic_queue_needs_no_policy(self, shop, declare):
        declare()

        assert self.check(shop).stdout == "No problems found.\n"

    def test_old_worker_may_create_the_queue_concurrently(self, queues, declare, monkeypatch):
        monkeypatch.setattr(AmqpConnection, "depth", lambda *_: declare(QUORUM) and None)

        queues.transport(queue_type="quorum").send([PARCEL])

        assert declare(QUORUM).message_count == 1


class TestForeignMessages:
    def test_binary_data_reaches_the_consumer_unchanged(self, shop, queues, channel, declare):
        received = []

        @shop.jobs.consumer("default")
        def consume(message: Message) -> None:
            received.append(message)

        declare()
        headers = {"count": 7, "digest": BINARY, "list": ["a", True], "none": None, "text": "é"}
        sent = amqp.Message(BINARY, correlation_id=b"\xfe", message_id=b"\xff", priority=1, application_headers=headers)
        channel.basic_publish(sent, routing_key=queues.prefix + "default")
        with shop.context():
            shop.work()

        (message,) = received
        assert (message.body, message.id) == (BINARY, "\udcff")
        assert message.attributes.pop("digest").encode(errors="surrogateescape") == BINARY
        assert message.attributes == {"count": "7", "list": "['a', True]", "none": "None", "text": "é"}

    def test_millisecond_timestamp_does_not_break_other_headers(self, queues, channel, declare):
        class InMilliseconds(amqp.Message):
            def _serialize_properties(self):
                return super()._serialize_properties().replace(b"sentL", b"sentT")

        declare()
        sent = InMilliseconds("x", application_headers={"sent": 1_800_000_000_000, "type": "upload"})
        channel.basic_publish(sent, routing_key=queues.prefix + "default")

        (parcel,) = queues.transport().receive(["default"], 10)

        assert parcel.attributes["type"] == "upload"

    def test_unreadable_messages_fail_individually_and_keep_their_bytes(self, shop, queues, channel, declare):
        declare()
        job = {"v": 1, "id": "1", "name": "note", "sent": 0, "body": "x"}
        malformed = [json.dumps(job | field) for field in ({"retries": []}, {"body": "\ud800"}, {"until": 10**400})]
        for body in (BINARY, *malformed):
            channel.basic_publish(amqp.Message(body), routing_key=queues.prefix + "default")
        with shop.context():
            shop.jobs.dispatch(Note("healthy"))
            shop.work()

        assert shop.noted == ["healthy"]
        assert {job.envelope.body for job in shop.driver().failed()} == {
            json.dumps(BINARY.decode(errors="surrogateescape")),
            *malformed,
        }


@pytest.mark.parametrize("refused", ["declare", "consume"])
def test_inaccessible_queue_does_not_affect_other_queues(queues, channel, declare, caplog, refused):
    transport, other = queues.transport(), queues.prefix + "other"
    if refused == "declare":
        channel.queue_declare(other, exclusive=True)
    else:
        declare(queue="other")
        channel.basic_consume(other, exclusive=True, on_cancel=lambda _: None)
    transport.send([PARCEL])
    received = []

    wait_until(
        lambda: received.extend(transport.listen(["default", "other"], 10, lambda: False)) or received, what="a message"
    )
    transport.done(received)
    transport.requeue_held()

    assert received == [PARCEL]
    assert declare().message_count == 0
    assert "Cannot receive from RabbitMQ queue 'other'" in caplog.text


def test_nothing_is_published_while_the_connection_is_blocked(queues):
    def frame(method, arguments=b""):
        return struct.pack(">BHIHH", 1, 0, 4 + len(arguments), 10, method) + arguments + b"\xce"

    with proxy_to(queues.port, is_redis=False) as proxy:
        transport = queues.transport(port=proxy.port)
        transport.send([PARCEL])
        proxy.send_to_clients(frame(60, b"\x03low"))

        assert transport.depth("default") == 1
        with pytest.raises(NotSent, match="alarm"):
            transport.send([PARCEL])
        assert "alarm" in transport.problems()[0]

        proxy.send_to_clients(frame(61))
        wait_until(lambda: not transport.problems(), what="the end of the alarm")
        transport.send([PARCEL])

        assert transport.depth("default") == 2


def test_a_dispatch_that_times_out_behind_another_thread_is_not_confirmed(queues, monkeypatch):
    # Simulate another thread having taken this thread's messages and still sending them.
    monkeypatch.setattr(amqp_publisher.Publisher, "_gather", lambda _: [])

    with pytest.raises(SendUnconfirmed):
        queues.transport().send([PARCEL])
