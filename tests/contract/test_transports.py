"""The contract of broker transports, which ensures that no job is lost or altered in transit."""

import threading

import pytest

from flask_jobs.drivers.brokers.transport import BrokerMessage
from tests.support.brokers import own_queues
from tests.support.processes import wait_until
from tests.support.sqs import own_sqs_queues

pytestmark = pytest.mark.ci


@pytest.fixture(params=[own_queues, own_sqs_queues])
def queues(request):
    """New for each test: a long poll of the previous test may still be waiting for a message."""
    with request.param() as queues:
        yield queues


@pytest.fixture
def transport(queues):
    transport = queues.transport()
    yield transport
    transport.close()


def make_messages(amount, queue="default"):
    return [BrokerMessage(queue, f"id-{number}", f"{number}: é 漢 \U0001f600 \\ \" '\n\t") for number in range(amount)]


def received(transport, *queues, limit=50):
    return transport.receive(queues or ("default",), limit)


def test_messages_arrive_unchanged_and_in_order(transport):
    sent = make_messages(25)

    transport.send(sent)

    assert transport.depth("default") == 25
    assert [message.text for message in received(transport)] == [message.text for message in sent]


def test_receive_respects_its_limit(transport):
    transport.send(make_messages(15))

    assert len(received(transport, limit=12)) == 12


def test_queues_are_read_in_priority_order(transport):
    transport.send([*make_messages(2, "low"), *make_messages(2, "high")])

    assert [message.queue for message in received(transport, "high", "low")] == ["high", "high", "low", "low"]
    assert received(transport, "empty") == []


def test_acked_messages_are_not_redelivered(queues, transport):
    transport.send(make_messages(3))
    transport.done(received(transport))
    transport.requeue_held()

    assert received(queues.transport()) == []
    assert transport.depth("default") == 0


def test_unacked_messages_are_redelivered(queues, transport):
    transport.send(make_messages(3))
    first = received(transport)
    transport.done(first[:1])
    transport.requeue_held()

    other = queues.transport()
    redelivered = []
    wait_until(lambda: redelivered.extend(received(other)) or len(redelivered) == 2, what="the other parcels")

    assert sorted(message.text for message in redelivered) == sorted(message.text for message in first[1:])
    other.requeue_held()


def test_listen_returns_when_the_first_message_arrives(queues, transport):
    found = []
    sending = threading.Timer(0.1, queues.transport().send, [make_messages(1)])
    sending.start()

    wait_until(lambda: found.extend(transport.listen(["default"], 10, lambda: False)) or found, what="the parcel")

    sending.join()
    assert len(found) == 1


def test_listen_returns_when_a_stop_is_requested(transport):
    assert transport.listen(["default"], 10, lambda: True) == []


def test_a_closed_transport_reconnects(transport):
    transport.send(make_messages(1))
    transport.close()

    assert len(received(transport)) == 1
