"""An error may delegate unknown attributes to a response, which cannot be stored."""

import io
import traceback
from urllib.error import HTTPError

import pytest

from flask_jobs import current_job
from tests.records.test_changed_retry_loops import pass_days
from tests.support.stores import DAY, QUEUED, on, warnings_in


class Unavailable(OSError):
    def __init__(self, response):
        super().__init__("unavailable")
        self.response = response

    def __getattr__(self, name):
        return getattr(self.response, name)


def http_error(response):
    return HTTPError("/send", 503, "unavailable", {}, response)


def run_with_handler(jobs, travel, create_error, handle):
    """Return the calls of a job that passes the error of its first step to `handle`, and then falls back."""
    calls = []

    def primary():
        calls.append("primary")
        raise create_error(io.BytesIO(b"try later"))

    @jobs.task("send")
    def send():
        try:
            current_job.step("primary", primary)
        except OSError as error:
            handle(error)
            current_job.step("fallback", calls.append, "fallback")
        current_job.sleep("later", DAY)
        calls.append("end")

    jobs.dispatch(send())
    pass_days(jobs, travel, 2)
    return calls


@on(*QUEUED)
@pytest.mark.parametrize("create_error", [http_error, Unavailable])
@pytest.mark.parametrize("handle", [traceback.format_exception, repr, lambda error: error.add_note("while sending")])
def test_describing_the_error_does_not_rerun_its_step(jobs, travel, caplog, create_error, handle):
    calls = run_with_handler(jobs, travel, create_error, handle)

    assert (calls, warnings_in(caplog)) == (["primary", "fallback", "end"], [])


@on(*QUEUED)
@pytest.mark.parametrize("create_error", [http_error, Unavailable])
def test_reading_the_response_reruns_the_step_with_a_warning(jobs, travel, caplog, create_error):
    bodies = []

    def handle(error):
        bodies.append(error.readline() if bodies else error.read())

    run_with_handler(jobs, travel, create_error, handle)

    assert bodies == [b"try later"] * 2
    assert ["cannot be restored" in warning for warning in warnings_in(caplog)] == [True]
