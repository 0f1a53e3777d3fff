"""Findings and lists name the cause of a failure: its code, and the error inside an exception group."""

from __future__ import annotations

import asyncio
import errno
import urllib.error

import httpx
import pytest
import requests
import sqlalchemy as sa
from botocore.exceptions import ClientError

from flask_jobs import ReleaseJob
from flask_jobs._internal.redaction import Redactor, redact_error, redacting
from flask_jobs.app_state import BoundConnection
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import history
from flask_jobs.driver.causes import place_of
from flask_jobs.driver.envelope import ErrorRecord
from flask_jobs.operations.health.failures import key_of_error, name_error
from flask_jobs.operations.health.status import read_findings
from tests.support.stores import on


class Rejected(ExceptionGroup):
    pass


class Aborted(BaseExceptionGroup):
    def __str__(self):
        return "aborted"


def raised(error, cause=None):
    try:
        raise error from cause
    except BaseException as caught:
        return caught


def http_error(status):
    response = requests.Response()
    response.status_code = status
    return raised(requests.HTTPError("secret", response=response))


def findings_after(shop, *tasks):
    shop.jobs.dispatch_many(task() for task in tasks for _ in range(11))
    list(iter(shop.jobs.work_one, None))
    shop.app.test_cli_runner().invoke(jobs_cli, ["status"])
    bound = BoundConnection(shop.state, shop.state.connections.settings(None), shop.driver())
    return read_findings(bound, [], is_leader=True).findings


@pytest.mark.parametrize(
    ("error", "name"),
    [
        (http_error(401), "HTTPError [HTTP 401]"),
        (urllib.error.HTTPError("secret", 429, "secret", None, None), "HTTPError [HTTP 429]"),
        (httpx.HTTPStatusError("secret", request=None, response=httpx.Response(503)), "HTTPStatusError [HTTP 503]"),
        (ClientError({"ResponseMetadata": {"HTTPStatusCode": 403}}, "Get"), "ClientError [HTTP 403]"),
        (OSError(errno.ENOSPC, "secret"), "OSError [ENOSPC: No space left on device]"),
        (requests.HTTPError("404 Main Street"), "HTTPError"),
        (BaseExceptionGroup("", [ReleaseJob(1), ExceptionGroup("", [http_error(401)])]), "HTTPError [HTTP 401]"),
        (raised(KeyError(), ExceptionGroup("", [http_error(401)])), "KeyError (caused by HTTPError) [HTTP 401]"),
        (ExceptionGroup("", [raised(KeyError(), http_error(401))]), "KeyError (caused by HTTPError) [HTTP 401]"),
        (raised(Rejected("2 rows", [http_error(401)])), "Rejected"),
        (raised(Rejected("2 rows", [ExceptionGroup("", [http_error(401)])])), "Rejected"),
        (raised(ExceptionGroup("", [raised(Rejected("2 rows", [http_error(401)]))])), "Rejected"),
        (raised(ExceptionGroup("", [http_error(401), Rejected("2 rows", [KeyError()])])), "HTTPError [HTTP 401]"),
        (raised(KeyError(), raised(Rejected("2 rows", [http_error(401)]))), "KeyError (caused by Rejected)"),
        (raised(BaseExceptionGroup("", [Aborted("", [SystemExit(), http_error(401)])])), "Aborted"),
    ],
)
def test_an_error_is_named_with_its_code_but_not_its_message(error, name):
    assert name_error(history.describe(error)) == name


@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize("is_wrapped", [False, True])
@on("sqlite")
def test_a_subclass_of_a_group_is_stored_with_its_own_type_and_message(shop, attempts, is_wrapped):
    @shop.jobs.task("import", max_attempts=attempts, backoff=600)
    def import_prices():
        error = Rejected("2 invalid rows", [KeyError("sku"), ValueError("price")])
        raise ExceptionGroup("", [error]) if is_wrapped else error

    sent = shop.jobs.dispatch(import_prices())
    shop.jobs.work_one()

    assert shop.jobs.find_job(sent).error == f"{__name__}.Rejected: 2 invalid rows (2 sub-exceptions)"


def test_a_redacted_copy_of_a_group_is_named_like_the_original():
    groups = [cls("for tok_93fa61c0", [KeyError("tok_93fa61c0")]) for cls in (ExceptionGroup, Rejected)]

    with redacting(Redactor(["tok_93fa61c0"])):
        copies = list(map(redact_error, groups))

    assert str(copies[0]) == "for [hidden] (1 sub-exception)"
    assert history.summary(copies[0]) == "KeyError: '[hidden]'"
    assert history.summary(copies[1]) == f"{__name__}.Rejected: for [hidden] (1 sub-exception)"


def test_different_statuses_are_different_errors():
    assert key_of_error(history.describe(http_error(401))) != key_of_error(history.describe(http_error(503)))


def test_a_failure_that_was_stored_as_a_group_names_its_member():
    traceback = history.describe(raised(ExceptionGroup("", [raised(KeyError())]))).traceback

    assert name_error(ErrorRecord("ExceptionGroup", "", traceback)) == "ExceptionGroup (caused by KeyError)"


@on("postgresql", "mariadb")
def test_a_finding_has_the_sqlstate(shop):
    @shop.jobs.task("query", max_attempts=1)
    def query():
        shop.session.execute(sa.text("SELECT missing"))

    assert "[SQLSTATE 42" in findings_after(shop, query)[0].problem


@on("sqlite")
def test_a_full_disk_is_one_error(shop):
    @shop.jobs.task("export", max_attempts=1)
    def export():
        raise OSError(errno.ENOSPC, "No space left on device", "orders.csv")

    @shop.jobs.task("resize", max_attempts=1)
    def resize():
        raise RuntimeError from raised(OSError(errno.ENOSPC, "No space left on device", "cat.png"))

    assert sorted(finding.is_repeat for finding in findings_after(shop, export, resize)) == [False, True]


@on("sqlite")
@pytest.mark.parametrize(("attempts", "listing"), [(1, "failed"), (2, "retries")])
def test_lists_name_the_first_error_of_a_task_group(shop, attempts, listing):
    async def call():
        raise http_error(401)

    async def parse():
        raise KeyError

    @shop.jobs.task("translate", max_attempts=attempts, backoff=600)
    async def translate():
        async with asyncio.TaskGroup() as group:
            group.create_task(call())
            group.create_task(parse())

    sent = shop.jobs.dispatch(translate())
    result = shop.jobs.work_one()

    assert shop.jobs.find_job(sent).error == "requests.exceptions.HTTPError: secret"
    assert "HTTPError" in shop.app.test_cli_runner().invoke(jobs_cli, [listing]).output
    if attempts == 1:
        result.assert_failed_with(ExceptionGroup)
        assert place_of(shop.driver().find_failed(sent.id).error) == "test_error_names.py, raised"
