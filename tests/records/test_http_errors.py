"""A handler can branch on an HTTP error's response after a wake, without repeating the request."""

import io

import httpx
import pytest
import requests

from flask_jobs import current_job
from tests.support.stores import QUEUED, on, wait_for_ever, wake, warnings_in

HEADERS = {"Retry-After": "120", "Set-Cookie": "cookie-secret"}
ERRORS = requests.HTTPError, httpx.HTTPStatusError


def with_requests(body, *, is_read=True):
    response = requests.Response()
    response.status_code, response.raw = 429, io.BytesIO(body)
    response.headers.update(HEADERS)
    response.request = requests.Request("GET", "http://shop.invalid", headers={"Key": "header-secret"}).prepare()
    assert not is_read or response.content == body
    return response


def with_httpx(body, *, is_read=True):
    request = httpx.Request("GET", "http://shop.invalid", headers={"Key": "header-secret"})
    return httpx.Response(429, headers=HEADERS, content=body if is_read else iter([body]), request=request)


def parse(response):
    try:
        return response.json()
    except ValueError as error:
        return type(error)


def describe(response):
    is_error = not response.ok if isinstance(response, requests.Response) else response.is_client_error
    status = response.status_code, is_error, bool(response), response.headers.get("retry-after")
    return status, response.text, response.content, parse(response)


@pytest.fixture(params=[with_requests, with_httpx])
def respond(request):
    return request.param


@pytest.fixture
def handle(jobs):
    """Wakes a job three times whose handler reads the response. Returns its calls, its readings and its record."""

    def run(response, read):
        calls, readings = [], []

        def fetch():
            calls.append(None)
            response.raise_for_status()

        @jobs.task("fetch", sensitive="token")
        def job(token):
            try:
                current_job.step("fetch", fetch)
            except ERRORS as error:
                readings.append(read(error.response))
            wait_for_ever()

        sent = jobs.dispatch(job("argument-secret"))
        wake(jobs, sent, 3)
        return len(calls), readings, jobs.driver().find_record(sent.id).text

    return run


@on(*QUEUED)
@pytest.mark.parametrize("body", ['{"error": "später"}'.encode(), b"<html>"])
def test_the_status_and_a_short_body_are_replayed(handle, respond, body, caplog):
    calls, readings, _ = handle(respond(body), describe)

    assert (calls, readings, warnings_in(caplog)) == (1, [describe(respond(body))] * 3, [])


def test_no_secret_is_stored(handle, respond):
    *_, record = handle(respond(b"unknown token argument-secret"), bool)

    assert "unknown token [hidden]" in record
    assert "secret" not in record


def test_a_stream_is_not_read(handle, respond):
    calls, readings, record = handle(respond(b"streamed", is_read=False), lambda response: response.status_code)

    assert (calls, readings, "streamed" in record) == (1, [429] * 3, False)


@pytest.mark.parametrize("read", [lambda response: response.text, lambda response: response.headers.get("Set-Cookie")])
def test_reading_what_was_not_stored_reruns_the_step_with_a_warning(handle, respond, read, caplog):
    response = respond(b"x" * 2_049)

    calls, readings, _ = handle(response, read)

    assert (calls, readings) == (3, [read(response)] * 3)
    assert "cannot be restored" in caplog.text


def test_an_error_in_the_handler_of_a_replayed_error_reruns_nothing(jobs, respond, caplog):
    calls = []

    def fetch(host):
        calls.append(host)
        respond(b"").raise_for_status()

    @jobs.task("fetch")
    def job():
        try:
            current_job.step("first", fetch, "first")
        except ERRORS:
            current_job.wait_until("woken", lambda: current_job.is_resumed, timeout=None)
            try:
                current_job.step("second", fetch, "second")
            except ERRORS:
                wait_for_ever()

    wake(jobs, jobs.dispatch(job()), 4)

    assert (calls, warnings_in(caplog)) == (["first", "second"], [])
