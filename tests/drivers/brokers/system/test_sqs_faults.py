"""SQS throttling, errors, partial failures and slow responses. Faults are injected between boto3 and moto."""

import threading
from collections import Counter

import pytest
from botocore.client import BaseClient
from botocore.exceptions import ClientError

from flask_jobs import clock
from flask_jobs.cli import jobs_cli
from flask_jobs.drivers.brokers import driver as broker_driver
from flask_jobs.drivers.brokers import sqs_client
from flask_jobs.drivers.brokers.transport import BrokerMessage, NotSent, SendUnconfirmed
from flask_jobs.drivers.database import TableDriver, open_engine
from flask_jobs.errors import ConnectionLost, StoreRefused
from flask_jobs.testing.contract.support import pop_ids, push
from tests.support.processes import wait_until
from tests.support.sqs import own_sqs_queues

PARCELS = [BrokerMessage("default", str(number), f"text {number}") for number in range(2)]


class Faults(dict):
    """Handlers by API action. Each receives the request and a function that forwards it, with optional changes."""

    def __init__(self):
        self.calls = Counter()


def raise_client_error(code, status=400):
    raise ClientError({"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}, "action")


@pytest.fixture
def faults(monkeypatch):
    faults, original = Faults(), BaseClient._make_api_call

    def call(client, action, request):
        faults.calls[action] += 1
        handler = faults.get(action, lambda _, forward: forward())
        return handler(request, lambda **changes: original(client, action, request | changes))

    monkeypatch.setattr(BaseClient, "_make_api_call", call)
    monkeypatch.setattr(sqs_client, "_RETRY_PAUSES", (0.0, 0.0))
    monkeypatch.setattr(broker_driver, "_FETCH_TIMEOUT", 30.0)
    monkeypatch.setattr(broker_driver, "_IDLE_FETCH_TIMEOUT", 30.0)
    return faults


@pytest.fixture
def queues():
    with own_sqs_queues() as queues:
        yield queues


@pytest.fixture
def transport(queues):
    return queues.transport()


@pytest.fixture
def driver(tmp_path, transport):
    driver = broker_driver.through_broker(TableDriver)(open_engine(f"sqlite:///{tmp_path / 'jobs.db'}"))
    driver.use_broker(transport, queues=lambda: {"default"}, remember_ids=600.0)
    yield driver
    driver.close()


def test_message_received_by_a_pending_long_poll_is_stored_while_the_worker_is_busy(driver, faults):
    polling, busy = threading.Event(), threading.Event()
    faults["ReceiveMessage"] = lambda _, forward: polling.set() or (busy.wait(30) and forward())
    driver.wait(["default"], timeout=30.0, stopping=polling.is_set)
    (job_id,) = push(driver)

    busy.set()
    wait_until(lambda: TableDriver.find(driver, job_id), what="the stored job")

    assert (faults.calls["ReceiveMessage"], faults.calls["ChangeMessageVisibilityBatch"]) == (1, 0)


def test_messages_stay_hidden_while_the_store_is_full(driver, faults, monkeypatch):
    def full(*_):
        raise StoreRefused("no space left")

    timeouts = []
    faults["ChangeMessageVisibilityBatch"] = lambda sent, _: timeouts.append(sent["Entries"][0]["VisibilityTimeout"])
    assert push(driver) == pop_ids(driver, amount=1)
    (job_id,) = push(driver)

    with monkeypatch.context() as patch:
        patch.setattr(TableDriver, "push", full)
        wait_until(lambda: pop_ids(driver, amount=1) or timeouts, what="an extension")
    wait_until(lambda: TableDriver.find(driver, job_id), what="the stored job")

    assert set(timeouts) == {30}


def test_message_is_stored_if_the_store_recovers_right_after_rejecting_it(driver, faults, monkeypatch):
    (job_id,) = push(driver)
    original, errors = TableDriver.push, [StoreRefused("no space left")]

    def full_once(self, pushes):
        if errors and pushes[0].envelope.id == job_id:
            raise errors.pop()
        return original(self, pushes)

    monkeypatch.setattr(TableDriver, "push", full_once)

    assert pop_ids(driver, amount=1) == [job_id]
    assert not errors


def test_empty_short_poll_does_not_mean_the_queue_is_empty(driver, faults):
    faults["ReceiveMessage"] = lambda request, forward: forward(WaitTimeSeconds=0) if request["WaitTimeSeconds"] else {}

    assert push(driver, 2) == pop_ids(driver, amount=2)
    push(driver, 3)
    assert driver.clear("default") == 3


def test_throttled_poll_is_not_retried_before_its_backoff_ends(transport, faults, monkeypatch):
    faults["ReceiveMessage"] = lambda *_: raise_client_error("RequestThrottled")
    monkeypatch.setattr(clock, "monotonic", lambda: 1_000.0)

    for _ in range(3):
        transport.listen(["default"], 10, lambda: False)
        transport.receive(["default"], 10)

    assert faults.calls["ReceiveMessage"] == 1


def test_inaccessible_queue_does_not_affect_other_queues(driver, queues, faults):
    low = queues.names.of("low")
    faults["ReceiveMessage"] = lambda sent, forward: (
        raise_client_error("AccessDenied") if low in sent["QueueUrl"] else forward()
    )

    assert push(driver, 2) == pop_ids(driver, "default", "low", amount=2)
    with pytest.raises(ConnectionLost, match="Could not clear 'low'"):
        driver.clear("low")


def test_a_throttled_send_is_retried(transport, faults):
    faults["SendMessageBatch"] = lambda *_: faults.clear() or raise_client_error("RequestThrottled")

    transport.send(PARCELS)

    assert transport.depth("default") == 2


def test_send_is_unconfirmed_after_a_server_error_but_not_after_throttling(transport, faults):
    faults["SendMessageBatch"] = lambda *_: raise_client_error("InternalError", 500)
    with pytest.raises(SendUnconfirmed):
        transport.send(PARCELS)

    faults["SendMessageBatch"] = lambda *_: raise_client_error("RequestThrottled")
    with pytest.raises(NotSent):
        transport.send(PARCELS)


def test_failed_entries_of_a_batch_are_retried(transport, queues, faults):
    def fail_last_once(request, forward):
        faults.clear()
        *first, last = request["Entries"]
        return forward(Entries=first) | {"Failed": [{"Id": last["Id"], "Code": "InternalError", "SenderFault": False}]}

    faults["SendMessageBatch"] = fail_last_once
    transport.send(PARCELS)
    received = transport.receive(["default"], 10)
    faults["DeleteMessageBatch"] = fail_last_once
    transport.done(received)

    assert [parcel.text for parcel in received] == ["text 0", "text 1"]
    left = queues.client.get_queue_attributes(QueueUrl=received[0].receipt[0], AttributeNames=["All"])["Attributes"]
    assert left["ApproximateNumberOfMessagesNotVisible"] == "0"


def test_a_message_that_cannot_be_deleted_is_logged(driver, faults, caplog):
    faults["DeleteMessageBatch"] = lambda *_: {"Failed": [{"Id": "0", "Code": "InvalidHandle", "SenderFault": True}]}

    assert push(driver) == pop_ids(driver, amount=1)
    assert "InvalidHandle" in caplog.text


def test_a_binary_attribute_keeps_its_bytes(transport, queues):
    name, attributes = queues.names.of("default"), {"digest": {"DataType": "Binary", "BinaryValue": b"\x00\xff"}}
    queues.client.send_message(QueueUrl=queues.names.urls[name], MessageBody="x", MessageAttributes=attributes)

    (parcel,) = transport.receive(["default"], 1)

    assert parcel.attributes["digest"].encode(errors="surrogateescape") == b"\x00\xff"


@pytest.mark.parametrize(("names", "exit_code"), [({"default": "missing"}, 1), ({}, 0)])
def test_check_reports_a_missing_queue(open_shop, queues, names, exit_code):
    events = {"driver": "sqs", "endpoint": queues.endpoint, "store": "database", "queues": names}
    shop = open_shop(JOBS_CONNECTIONS={"events": events})
    shop.driver("events").prepare()

    result = shop.app.test_cli_runner().invoke(jobs_cli, ["check"])

    assert (result.exit_code, result.output.count("SQS has no queue")) == (exit_code, 1)
