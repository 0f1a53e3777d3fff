"""The guide's code on a bad day: its API refuses calls and is down for a while, and one user cancels."""

import pytest

from tests.support.processes import wait_until
from tests.support.translator import running_guide

LINES = [f"line {number}" for number in range(50)]


@pytest.mark.timeout(300)
def test_every_job_but_the_cancelled_one_succeeds_and_few_calls_are_refused(tmp_path, monkeypatch):
    with running_guide(tmp_path, monkeypatch, workers=2) as (names, api):
        app, jobs, client = names["app"], names["jobs"], names["app"].test_client()

        def upload(lines):
            return client.post("/", data={"text": "\n".join(lines)}).location

        def wait_for_the_end(url):
            wait_until(lambda: client.get(f"{url}/status").json["has_ended"], within=200, interval=0.3)
            return client.get(f"{url}/status").json

        cancelled = upload(["wait", *LINES])
        documents = [upload(LINES) for _ in range(5)]
        with app.app_context():
            others = [
                jobs.dispatch(names["translate_title"]("title")),
                jobs.dispatch(names["translate_tags"](LINES[:8])),
            ]
        assert api.is_waiting.wait(60)
        client.post(f"{cancelled}/cancel")
        api.refuse_next_call()
        wait_until(lambda: api.responses[200] > 60)
        api.is_down = True
        wait_until(lambda: api.responses[None] > 5)
        api.is_down = False
        ended = [wait_for_the_end(url) for url in documents]

        assert [(job["outcome"], job["text"]) for job in ended] == [("succeeded", "\n".join(LINES).upper())] * 5
        assert wait_for_the_end(cancelled)["outcome"] == "cancelled"
        with app.app_context():
            assert [jobs.find_job(sent, wait=60).outcome for sent in others] == ["succeeded"] * 2
            assert jobs.driver().count_failed() == 0
        assert 0 < api.responses[429] <= 0.02 * api.responses.total()
        assert " ERROR " not in (tmp_path / "workers.log").read_text()
