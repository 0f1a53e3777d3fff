"""The Amazon SQS driver: queues, limits and duplicate deliveries."""

import pytest

from flask_jobs import Message
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.brokers.driver import through_broker
from flask_jobs.drivers.database import TableDriver, open_engine
from flask_jobs.errors import InvalidArgument
from flask_jobs.testing.contract.support import envelope, pop_ids, push
from tests.support.apps import Note, note
from tests.support.sqs import own_sqs_queues

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def queues():
    with own_sqs_queues() as queues:
        yield queues


@pytest.fixture
def open_driver(tmp_path, queues):
    opened = []

    def open_driver(transport):
        driver = through_broker(TableDriver)(open_engine(f"sqlite:///{tmp_path / 'jobs.db'}"))
        driver.use_broker(transport, queues=lambda: {"default"}, remember_ids=60.0)
        opened.append(driver)
        return driver

    queues.empty()
    yield open_driver
    for driver in opened:
        driver.close()


def test_fifo_queue_preserves_job_order(open_driver):
    with own_sqs_queues(suffix=".fifo") as fifo:
        driver = open_driver(fifo.transport())
        ids = push(driver, 12) + push(driver, 2)

        assert pop_ids(driver, amount=15) == ids


def test_a_message_that_is_delivered_twice_runs_once(open_driver, queues):
    transport = queues.transport()
    driver = open_driver(transport)
    push(driver)
    (first,) = transport.receive(["default"], 10)
    transport.requeue_held()
    transport.send([first])

    assert len(pop_ids(driver, amount=3)) == 1


def test_cancel_many_reaches_jobs_at_the_front_of_the_queue(open_driver, queues):
    driver = open_driver(queues.transport())
    *cancelled, kept = push(driver, 35)

    assert driver.cancel_many([*cancelled, "unknown"]) == [True] * 34 + [False]
    assert pop_ids(driver, amount=2) == [kept]


def test_job_too_large_for_sqs_is_stored_directly(open_driver, queues):
    transport = queues.transport()
    driver, sent = open_driver(transport), envelope()
    large = type(sent)(sent.id, sent.name, sent.queue, "é" * 600_000)

    results = driver.push([Push(large)])

    assert (results[0].stored, transport.depth("default")) == (True, 0)
    assert pop_ids(driver, amount=1) == [sent.id]


class TestWithAnApp:
    @pytest.fixture
    def shop(self, open_shop, queues):
        events = {"driver": "sqs", "endpoint": queues.endpoint, "region": "eu-central-1", "store": "database"}
        queues.empty()
        return open_shop(JOBS_CONNECTIONS={"events": events | {"queues": {"default": queues.names.of("default")}}})

    def test_jobs_run_even_if_their_queue_is_missing(self, shop, caplog):
        with shop.context():
            shop.jobs.dispatch(Note("by sqs"), connection="events")
            shop.jobs.dispatch(Note("without it"), connection="events", queue="other")
            shop.work("events", queues=("default", "other"))

        assert sorted(shop.noted) == ["by sqs", "without it"]
        assert [line for line in caplog.messages if "SQS has no queue 'flask_jobs-other'" in line]

    def test_invalid_sqs_queue_name_is_rejected(self, shop):
        with shop.context(), pytest.raises(InvalidArgument, match="`queues`"):
            shop.jobs.dispatch(Note("never"), connection="events", queue="a.b")

    def test_external_message_becomes_a_consumer_job(self, shop, queues):
        @shop.jobs.consumer("default", connection="events")
        def take_event(message: Message) -> None:
            note(f"{message.text} {message.attributes} {bool(message.id)}")

        queues.client.send_message(
            QueueUrl=queues.client.get_queue_url(QueueName=queues.names.of("default"))["QueueUrl"],
            MessageBody="uploaded",
            MessageAttributes={"kind": {"DataType": "String", "StringValue": "image"}},
        )
        with shop.context():
            shop.work("events")

        assert shop.noted == ["uploaded {'kind': 'image'} True"]
