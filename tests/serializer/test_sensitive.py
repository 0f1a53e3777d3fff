"""The values of `sensitive` fields appear in no log, command output or page."""

from __future__ import annotations

import json
import logging
import pickle
import traceback
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

import pytest
import sqlalchemy as sa

from flask_jobs import Access, DiscardJob, Job, ReleaseJob, StoreError, WithoutOverlapping, current_job, job_failed
from flask_jobs.cli import jobs_cli
from flask_jobs.driver.locks import Holder
from flask_jobs.driver.notes import Note
from flask_jobs.operations.notes.kinds import FINISHED_BODIES
from tests.support.apps import InProcessShop, note
from tests.support.processes import wait_until

TOKEN = "tok_93fa61c0"


@dataclass
class Card:
    number: str


class Charge(Job):
    sensitive = ("token",)
    max_attempts = 1

    def __init__(self, token: Card | Any = TOKEN, customer: str = "ada") -> None:
        self.token = token
        self.customer = customer

    def handle(self) -> None:
        raise OSError(f"declined {self.token} of {self.customer}")


@pytest.fixture
def shop(jobs_shop: InProcessShop, caplog: pytest.LogCaptureFixture) -> InProcessShop:
    caplog.set_level(logging.DEBUG, "flask_jobs")
    jobs_shop.app.register_blueprint(jobs_shop.jobs.dashboard(authorize=lambda: Access("bob", "view")), url_prefix="/o")
    return jobs_shop


def charge(shop: InProcessShop, **members: Any) -> type[Charge]:
    return shop.jobs.register("charge")(type("Custom", (Charge,), members))


def cli(shop: InProcessShop, *arguments: str) -> str:
    return shop.app.test_cli_runner().invoke(jobs_cli, arguments, catch_exceptions=False).output


def job_output(shop: InProcessShop, job_id: str) -> str:
    pages = [shop.app.test_client().get(f"/o/{path}").text for path in (f"jobs/{job_id}", "failures")]
    return "\n".join([cli(shop, "show", job_id, "--json"), cli(shop, "explain", job_id), *pages])


def raise_with_cause(job: Charge) -> None:
    raise RuntimeError("payment failed") from OSError(job.token)


def raise_with_suppressed_context(job: Charge) -> None:
    try:
        int(job.token)
    except ValueError:
        raise RuntimeError("payment failed") from None


def raise_group_with_note(job: Charge) -> None:
    error = OSError("declined")
    error.add_note(job.token)
    raise ExceptionGroup("payments", [error])


def release_with_reason(job: Charge) -> None:
    raise ReleaseJob(60, job.token)


def discard_with_reason(job: Charge) -> None:
    raise DiscardJob(job.token)


def raise_own_cause(job: Charge) -> None:
    error = OSError(job.token)
    raise error from error


@pytest.mark.parametrize(
    "members",
    [
        {},
        {"max_attempts": 2},
        {"handle": raise_with_cause},
        {"handle": raise_with_suppressed_context},
        {"handle": raise_group_with_note},
        {"handle": raise_own_cause},
        {"handle": release_with_reason, "max_attempts": 2},
        {"handle": discard_with_reason},
        {"failed": lambda job, error: int(job.token)},
        {"backoff": lambda job, attempt: int(job.token), "max_attempts": 2},
        {"display_name": lambda job: f"for {job.token}", "tags": lambda job: [f"key:{job.token}"]},
        {"unique": True, "unique_id": lambda job: job.token, "partition_key": lambda job: f"key:{job.token}"},
    ],
    ids="-".join,
)
def test_sensitive_value_in_an_error_message_is_neither_logged_nor_shown(
    shop: InProcessShop, caplog: pytest.LogCaptureFixture, members: dict[str, Any]
) -> None:
    job_id = shop.jobs.dispatch(charge(shop, **members)()).id

    shop.work()

    output = caplog.text + job_output(shop, job_id)
    assert TOKEN not in output
    assert "[hidden]" in output


@pytest.mark.parametrize(
    ("value", "message", "expected"),
    [
        ("p@ss word/ä", lambda value: urlencode({"key": value}), "key=[hidden]"),
        ("p@ss word/ä", quote, "[hidden]"),
        ('line\n"ä"', json.dumps, '"[hidden]"'),
        ("line\nand\\", repr, "'[hidden]'"),
        (b"\xff\x00secret", repr, "b'[hidden]'"),
        ({"keys": (Card(TOKEN),)}, repr, "{'[hidden]': (Card(number='[hidden]'),)}"),
        (uuid.UUID(int=7), str, "[hidden]"),
        (123, "code {} of order 41234".format, "code [hidden] of order 41234"),
        (["abcdefgh", "efghijkl"], lambda value: "abcdefghijkl", "[hidden]"),
        ("", lambda value: "no token", "no token"),
    ],
)
def test_a_value_is_hidden_however_it_is_escaped_or_nested(
    shop: InProcessShop, value: object, message: Callable[[Any], str], expected: str
) -> None:
    def handle(job: Charge) -> None:
        raise OSError(message(job.token))

    shop.jobs.dispatch(charge(shop, handle=handle)(value))
    shop.work()

    assert shop.driver().failed()[0].error.message == expected


def test_a_long_value_that_sqlalchemy_truncates_is_hidden(shop: InProcessShop) -> None:
    def handle(job: Charge) -> None:
        shop.session.execute(sa.text("SELECT :token FROM missing"), {"token": job.token})

    shop.jobs.dispatch(charge(shop, handle=handle)("".join(f"zq{number}" for number in range(200))))
    shop.work()

    error = shop.driver().failed()[0].error
    assert "sqlalchemy.exc.OperationalError" in error.traceback
    assert "characters truncated" in error.message
    assert "zq1" not in error.message + error.traceback


def test_an_error_while_rebuilding_the_job_is_redacted(shop: InProcessShop, caplog: pytest.LogCaptureFixture) -> None:
    cls = charge(shop)
    job_id = shop.jobs.dispatch(cls()).id
    cls.version = 2
    shop.jobs.upcast("charge", 1)(lambda fields: {"token": int(fields["token"])})

    shop.work()

    assert "base 10: '[hidden]'" in caplog.text
    assert TOKEN not in caplog.text + job_output(shop, job_id)


def raise_local_class(job: Charge) -> None:
    class Declined(Exception):
        def __init__(self, *, token: str) -> None:
            super().__init__(f"declined {token}")
            self.token = token

    raise Declined(token=job.token)


def raise_nested_groups(job: Charge) -> None:
    class Payments(ExceptionGroup[Exception]):
        pass

    member = KeyError("card")
    member.__context__ = OSError(job.token)
    raise Payments(job.token, [ExceptionGroup("inner", [member]), ValueError(job.token)]) from OSError(job.token)


def format_without_frames(error: BaseException) -> str:
    return "".join(traceback.format_exception(error, limit=0))


@pytest.mark.parametrize(
    "members",
    [
        {},
        {"handle": raise_with_cause},
        {"handle": raise_with_suppressed_context},
        {"handle": raise_group_with_note},
        {"handle": raise_own_cause},
        {"handle": raise_local_class},
        {"handle": raise_nested_groups},
        {"failed": lambda job, error: int(job.token)},
    ],
)
def test_a_log_handler_can_pickle_a_redacted_error_and_its_class(
    shop: InProcessShop, caplog: pytest.LogCaptureFixture, members: dict[str, Any]
) -> None:
    shop.jobs.dispatch(charge(shop, **members)())
    shop.work()
    logged = [record.exc_info[:2] for record in caplog.records if record.exc_info]

    pickled = pickle.dumps(logged)

    assert logged
    assert TOKEN.encode() not in pickled
    for (_, error), (restored_class, restored) in zip(logged, pickle.loads(pickled), strict=True):
        assert type(restored) is restored_class
        assert format_without_frames(restored) == format_without_frames(error)


def test_the_application_receives_the_original_error(shop: InProcessShop) -> None:
    errors: list[BaseException] = []
    shop.jobs.dispatch(charge(shop, failed=lambda job, error: errors.append(error))())

    with job_failed.connected_to(lambda app, error, **details: errors.append(error), shop.app):
        shop.work()

    assert [(type(error), str(error)) for error in errors] == [(OSError, f"declined {TOKEN} of ada")] * 2
    assert shop.driver().failed()[0].error.message == "declined [hidden] of ada"


def test_a_progress_message_is_redacted(shop: InProcessShop) -> None:
    reported = []

    def handle(job: Charge) -> None:
        current_job.progress(1, message=f"using {job.token}")
        reported.append(wait_until(lambda: shop.driver().find(current_job.id).progress).message)

    shop.jobs.dispatch(charge(shop, handle=handle)())
    shop.work()

    assert reported == ["using [hidden]"]


def test_redacted_keys_still_distinguish_jobs(shop: InProcessShop) -> None:
    cls = charge(shop, unique=True, unique_id=lambda job: job.token, partition_key=lambda job: job.token)

    stored = [bool(shop.jobs.dispatch(cls(token))) for token in (TOKEN, TOKEN, "another")]

    assert stored == [True, False, True]
    assert shop.driver().size("default").ready == 2


def test_a_lock_is_listed_and_freed_by_its_redacted_key(shop: InProcessShop) -> None:
    cls, store = charge(shop, middleware=lambda job: [WithoutOverlapping(job.token)]), shop.driver().store
    ids = {token: shop.jobs.dispatch(cls(token)).id for token in (TOKEN, "another")}
    for token, job_id in ids.items():
        store.acquire(f"overlap/charge/{token}", Holder(job_id, "run"), seconds=60)
    key = f"overlap/charge/[hidden]@{ids[TOKEN]}"

    listed = cli(shop, "locks", "--json")
    cli(shop, "locks", "free", key, "--force")

    assert key in listed
    assert TOKEN not in listed + cli(shop, "log")
    assert [hold.job_id for hold in store.holds()] == [ids["another"]]


@pytest.mark.parametrize(("own", "customer"), [(("customer",), "[hidden]"), ((), "ada")])
def test_subclass_inherits_sensitive_fields(shop: InProcessShop, own: tuple[str, ...], customer: str) -> None:
    job_id = shop.jobs.dispatch(charge(shop, sensitive=own)()).id

    shop.work()

    assert shop.driver().failed()[0].error.message == f"declined [hidden] of {customer}"
    assert TOKEN not in cli(shop, "show", job_id)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_store_error_on_dispatch_does_not_leak_the_payload(shop: InProcessShop, in_transaction: bool) -> None:
    shop.driver().prepare()
    shop.session.execute(sa.text("CREATE TRIGGER no BEFORE INSERT ON flask_jobs BEGIN SELECT RAISE(ABORT, 'no'); END"))
    shop.session.commit()

    def dispatch() -> None:
        if in_transaction:
            shop.session.execute(sa.text("INSERT INTO drafts VALUES (1)"))
        shop.jobs.dispatch(charge(shop)())
        shop.session.commit()

    with pytest.raises(StoreError) as raised:
        dispatch()

    assert TOKEN not in "".join(traceback.format_exception(raised.value))


def test_unknown_sensitive_field_name_warns_and_hides_all_fields(shop: InProcessShop) -> None:
    login = shop.jobs.task("login", sensitive=("passwd",))(lambda user, password: int(password))

    with pytest.warns(RuntimeWarning, match="login lists 'passwd' in `sensitive`.*: user, password"):
        job_id = shop.jobs.dispatch(login("ada", TOKEN)).id
    shop.work()

    assert json.loads(cli(shop, "show", job_id, "--json"))["fields"] == {"user": "[hidden]", "password": "[hidden]"}
    assert TOKEN not in job_output(shop, job_id)


def test_omitted_sensitive_argument_does_not_hide_other_fields(shop: InProcessShop) -> None:
    login = shop.jobs.task("login", sensitive=("password",))(lambda user, password=None: None)

    job_id = shop.jobs.dispatch(login("ada")).id

    assert json.loads(cli(shop, "show", job_id, "--json"))["fields"] == {"user": "'ada'"}


def test_the_view_role_sees_no_partition_key(shop: InProcessShop) -> None:
    cls = charge(shop, partition_key=lambda job: job.customer)
    _, waiting = (shop.jobs.dispatch(cls(customer="grace")).id for _ in range(2))
    paths = ["", "jobs", f"jobs/{waiting}", "queues/default"]

    pages = [shop.app.test_client().get(f"/o/{path}{suffix}") for path in paths for suffix in ("", "?json")]

    assert {page.status_code for page in pages} == {200}
    assert [page.request.url for page in pages if "grace" in page.text] == []
    assert "grace" in cli(shop, "explain", waiting)


def run_checkpoints(job: Charge) -> None:
    current_job.step("prepare", note, "prepared")
    for address in job.token:
        current_job.step(f"mail {address}", note, "mailed")
        current_job.cursor(f"rows of {address}", start=0).commit(1)
    if current_job.attempt == 1 and job.customer == "ada":
        raise OSError("the mail server is down")


def dispatch_checkpoints(shop: InProcessShop, customer: str = "ada", **members: Any) -> str:
    cls = charge(shop, handle=run_checkpoints, keep_result=60, **members)
    return shop.jobs.dispatch(cls([f"{TOKEN}-1", f"{TOKEN}-2"], customer)).id


def checkpoint_names(shop: InProcessShop, job_id: str) -> list[str]:
    """Assert that no output contains a sensitive value, and return the step and cursor names."""
    texts = cli(shop, "show", job_id), cli(shop, "explain", job_id, "--json"), job_output(shop, job_id)
    assert TOKEN not in "".join(texts) + shop.app.test_client().get(f"/o/jobs/{job_id}?json=1").text
    record = json.loads(cli(shop, "show", job_id, "--json"))["record"]
    return [*record["steps"], *record["cursors"]]


REDACTED_NAMES = ["prepare", "mail [hidden]", "mail [hidden]", "rows of [hidden]", "rows of [hidden] (2)"]
HIDDEN_NAMES = ["[hidden]"] * 4 + ["[hidden] (2)"]


@pytest.mark.parametrize("max_attempts", [1, 2], ids=["failed", "delayed"])
def test_the_names_of_steps_and_cursors_are_redacted(shop: InProcessShop, max_attempts: int) -> None:
    job_id = dispatch_checkpoints(shop, max_attempts=max_attempts, backoff=60)

    shop.work()

    assert checkpoint_names(shop, job_id) == REDACTED_NAMES


def test_job_resumes_with_sensitive_step_names_and_hides_them_afterwards(shop: InProcessShop) -> None:
    job_id = dispatch_checkpoints(shop, max_attempts=2, backoff=0)

    shop.work()

    assert shop.noted == ["prepared", "mailed", "mailed"]
    assert checkpoint_names(shop, job_id) == HIDDEN_NAMES


def test_step_names_stay_readable_while_the_arguments_of_a_finished_job_are_kept(shop: InProcessShop) -> None:
    job_id = dispatch_checkpoints(shop, "grace")
    body = shop.driver().find(job_id).envelope.body
    shop.work()

    shop.driver().write_notes([Note(FINISHED_BODIES.name, job_id, json.dumps(body), 60)])

    assert checkpoint_names(shop, job_id) == REDACTED_NAMES


def test_step_names_are_hidden_after_a_retry_replaces_the_sensitive_value(shop: InProcessShop) -> None:
    job_id = dispatch_checkpoints(shop)
    shop.work()

    cli(shop, "retry", job_id, "--json-fields", '{"token": ["corrected"]}')

    assert checkpoint_names(shop, shop.jobs.find_job(job_id).id) == HIDDEN_NAMES


def test_names_are_redacted_if_the_field_became_sensitive_later(shop: InProcessShop) -> None:
    cls = shop.jobs.register("later")(type("Later", (Job,), {"__init__": Charge.__init__, "handle": run_checkpoints}))
    job_id = shop.jobs.dispatch(cls([f"{TOKEN}-1", f"{TOKEN}-2"]), max_attempts=1).id
    shop.work()

    cls.sensitive = ("token",)

    assert checkpoint_names(shop, job_id) == REDACTED_NAMES


def test_step_names_are_hidden_if_the_job_is_not_registered(
    shop: InProcessShop, open_shop: Callable[..., InProcessShop]
) -> None:
    job_id = dispatch_checkpoints(shop)
    shop.work()

    with (other := open_shop(url=shop.url)).context():
        record = json.loads(cli(other, "show", job_id, "--json"))["record"]

    assert [*record["steps"], *record["cursors"]] == HIDDEN_NAMES


@pytest.mark.parametrize(
    "misuse",
    [
        lambda name: [current_job.step(name, int, number) for number in range(2)],
        lambda name: current_job.step(name, current_job.step, "inner", int),
        lambda name: current_job.step(name, object),
        lambda name: current_job.cursor(name, start=0).commit(object()),
    ],
    ids=["repeated", "nested", "step value", "cursor value"],
)
def test_an_error_about_a_checkpoint_redacts_its_name(
    shop: InProcessShop, caplog: pytest.LogCaptureFixture, misuse: Callable[[str], object]
) -> None:
    job_id = shop.jobs.dispatch(charge(shop, handle=lambda job: misuse(f"mail {job.token}"))()).id

    shop.work()

    output = caplog.text + job_output(shop, job_id)
    assert TOKEN not in output
    assert "'mail [hidden]'" in output
