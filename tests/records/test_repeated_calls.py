"""The retry after a sleep counts as a loop's next try only if the job has changed nothing in between."""

import os
from collections import UserDict, deque
from contextlib import suppress
from dataclasses import dataclass
from types import ModuleType, SimpleNamespace

import pytest
from flask import current_app, g

from flask_jobs import current_job
from tests.records.test_caught_errors import Declined, Gateway
from tests.records.test_changed_retry_loops import pass_days
from tests.support.stores import DAY, QUEUED, SQL, on, warnings_besides_sleep

SETTINGS = SimpleNamespace(key=None)
sdk = ModuleType("sdk")
sdk.key = None


@dataclass(slots=True)
class Account:
    key: str | None = None


class Client:
    def __init__(self):
        self.key, self.http = None, SimpleNamespace(headers=UserDict())
        self.account, self.keys = Account(), deque([None], maxlen=1)

    def send(self):
        settings = SETTINGS.key, sdk.key, os.getenv("SHOP_KEY"), current_app.config.get("KEY")
        if "backup" not in (
            self.key,
            self.http.headers.get("Key"),
            self.account.key,
            *self.keys,
            g.get("key"),
            *settings,
        ):
            raise Declined(401)
        return "sent"


def fail_over(set_key, *call):
    for key in ("primary", "backup"):
        if key == "backup":
            current_job.sleep("back off", DAY)
        set_key(key)
        with suppress(Declined):
            return current_job.step("send", *call)
    return None


@on(*QUEUED)
@pytest.mark.parametrize(
    "place", ["attribute", "slot", "deque", "header", "g", "global", "module", "environment", "config"]
)
@pytest.mark.parametrize("form", ["method", "argument"])
def test_a_try_runs_if_the_job_has_changed_its_state(jobs, travel, caplog, monkeypatch, place, form):
    @jobs.task("send", keep_result=10 * DAY)
    def send():
        client = Client()
        setters = {
            "attribute": lambda key: setattr(client, "key", key),
            "slot": lambda key: setattr(client.account, "key", key),
            "deque": client.keys.append,
            "header": lambda key: client.http.headers.update(Key=key),
            "g": lambda key: setattr(g, "key", key),
            "global": lambda key: monkeypatch.setattr(SETTINGS, "key", key),
            "module": lambda key: monkeypatch.setattr(sdk, "key", key),
            "environment": lambda key: monkeypatch.setenv("SHOP_KEY", key),
            "config": lambda key: current_app.config.update(KEY=key),
        }
        return fail_over(setters[place], *([client.send] if form == "method" else [Client.send, client]))

    sent = jobs.dispatch(send())
    pass_days(jobs, travel, 2)

    assert (jobs.find_job(sent).value, warnings_besides_sleep(caplog)) == ("sent", [])


@on(*SQL)
def test_a_try_runs_if_the_job_has_committed_a_change(shop, jobs, travel):
    def check(order):
        if order.state != "backup":
            raise Declined(401)
        return "sent"

    @jobs.task("send", keep_result=10 * DAY)
    def send(order):
        def save(key):
            order.state = key
            shop.session.commit()

        return fail_over(save, check, order)

    sent = jobs.dispatch(send(shop.add_order()))
    pass_days(jobs, travel, 2)

    assert jobs.find_job(sent).value == "sent"


@on(*SQL)
def test_rows_sessions_and_reassigned_values_cause_no_extra_try(shop, jobs, travel):
    gateway, session = Gateway(), shop.session

    @jobs.task("send")
    def send(order):
        client = Client()
        fail_over(
            lambda _: client.http.headers.update(Key=f"order {order.id}"),
            lambda: [session.refresh(order), client, current_job.id, jobs, gateway.charge()],
        )

    jobs.dispatch(send(shop.add_order()))
    pass_days(jobs, travel, 2)

    assert gateway.calls == 2


@on(*QUEUED)
def test_a_reused_error_is_logged_without_a_warning(jobs, travel, caplog):
    caplog.set_level("INFO", "flask_jobs")

    @jobs.task("send")
    def send():
        fail_over(str, Gateway().charge)

    jobs.dispatch(send())
    pass_days(jobs, travel, 2)

    assert (caplog.text.count("look identical"), warnings_besides_sleep(caplog)) == (1, [])


@on(*QUEUED)
@pytest.mark.parametrize("order", [("switch", "alert", "sleep"), ("sleep", "switch", "alert")], ids="-".join)
def test_another_failing_step_does_not_hide_a_change(jobs, travel, order):
    @jobs.task("send", keep_result=10 * DAY)
    def send():
        client = Client()
        actions = {
            "switch": lambda: setattr(client, "key", "backup"),
            "alert": lambda: current_job.step("alert", Gateway().charge),
            "sleep": lambda: current_job.sleep("back off", DAY),
        }
        with suppress(Declined):
            return current_job.step("send", client.send)
        for action in order:
            with suppress(Declined):
                actions[action]()
        with suppress(Declined):
            return current_job.step("send", client.send)
        return None

    sent = jobs.dispatch(send())
    pass_days(jobs, travel, 2)

    assert jobs.find_job(sent).value == "sent"


@on(*QUEUED)
@pytest.mark.parametrize("form", ["argument", "attribute"])
@pytest.mark.parametrize("has_final_sleep", [False, True])
@pytest.mark.parametrize(("keys", "expected"), [("abcd", "aabcd"), ("abbb", "aabbb"), ("aabc", "aaabc")])
def test_a_loop_with_changing_tries_repeats_only_one(jobs, travel, caplog, form, has_final_sleep, keys, expected):
    calls = []

    def refuse(key):
        calls.append(key)
        raise Declined(401)

    @jobs.task("send", keep_result=10 * DAY)
    def send():
        account = Account()
        for number, key in enumerate(keys, start=1):
            account.key = key
            with suppress(Declined):
                current_job.step("send", *([refuse, key] if form == "argument" else [lambda: refuse(account.key)]))
            if has_final_sleep or number < len(keys):
                current_job.sleep("back off", DAY)
        return "given up"

    sent = jobs.dispatch(send())
    pass_days(jobs, travel, 5)

    assert ("".join(calls), jobs.find_job(sent).value, warnings_besides_sleep(caplog)) == (expected, "given up", [])
