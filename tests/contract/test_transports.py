"""What every transport to a message broker promises, so that no job is lost or changed on its way."""

import threading

import pytest

from flask_jobs.drivers.brokers.transport import Parcel
from tests.support.brokers import own_queues
from tests.support.processes import wait_until
from tests.support.sqs import own_sqs_queues


@pytest.fixture(params=[own_queues, pytest.param(own_sqs_queues, marks=pytest.mark.slow)])
def queues(request):
    """New for each test: a long poll of the previous test may still be waiting for a message."""
    with request.param() as queues:
        yield queues


@pytest.fixture
def transport(queues):
    transport = queues.transport()
    yield transport
    transport.close()


def parcels(amount, queue="default"):
    return [Parcel(queue, f"id-{number}", f"{number}: é 漢 \U0001f600 \\ \" '\n\t") for number in range(amount)]


def received(transport, *queues, most=50):
    return transport.receive(queues or ("default",), most)


def test_what_is_sent_arrives_unchanged_and_in_order(transport):
    sent = parcels(25)

    transport.send(sent)

    assert transport.depth("default") == 25
    assert [parcel.text for parcel in received(transport)] == [parcel.text for parcel in sent]


def test_no_more_is_received_than_is_wanted(transport):
    transport.send(parcels(15))

    assert len(received(transport, most=12)) == 12


def test_the_first_queue_comes_first(transport):
    transport.send([*parcels(2, "low"), *parcels(2, "high")])

    assert [parcel.queue for parcel in received(transport, "high", "low")] == ["high", "high", "low", "low"]
    assert received(transport, "empty") == []


def test_what_is_confirmed_does_not_come_again(queues, transport):
    transport.send(parcels(3))
    transport.done(received(transport))
    transport.give_back()

    assert received(queues.transport()) == []
    assert transport.depth("default") == 0


def test_what_is_not_confirmed_comes_again(queues, transport):
    transport.send(parcels(3))
    first = received(transport)
    transport.done(first[:1])
    transport.give_back()

    other = queues.transport()
    again = []
    wait_until(lambda: again.extend(received(other)) or len(again) == 2, what="the other parcels")

    assert sorted(parcel.text for parcel in again) == sorted(parcel.text for parcel in first[1:])
    other.give_back()


def test_listening_ends_with_the_first_parcel(queues, transport):
    found = []
    sending = threading.Timer(0.1, queues.transport().send, [parcels(1)])
    sending.start()

    wait_until(lambda: found.extend(transport.listen(["default"], 10, lambda: False)) or found, what="the parcel")

    sending.join()
    assert len(found) == 1


def test_listening_ends_when_it_is_told_to(transport):
    assert transport.listen(["default"], 10, lambda: True) == []


def test_a_closed_transport_opens_again(transport):
    transport.send(parcels(1))
    transport.close()

    assert len(received(transport)) == 1
