"""The keys of locks, limits and circuits contain arguments, so the `view` role can neither see nor search them."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from flask import request

from flask_jobs import Access, Job, Limit, RateLimited, ReleaseJob, ThrottlesExceptions, WithoutOverlapping
from flask_jobs.driver.locks import Holder
from tests.support.apps import InProcessShop

SECRET = "ada-4711"


class Defer:
    def handle(self, job: Job, call_next: Callable[[], None]) -> None:
        raise ReleaseJob(600, f"no quota for {SECRET}")


MIDDLEWARE = {
    "lock": WithoutOverlapping(SECRET),
    "limit": RateLimited("mail"),
    "circuit": ThrottlesExceptions(SECRET, max_exceptions=1),
    "own": Defer(),
}


class Blocked(Job):
    backoff = 600

    def __init__(self, kind: str, max_releases: int | None = None) -> None:
        self.kind, self.max_releases = kind, max_releases

    def middleware(self) -> list[object]:
        return [MIDDLEWARE[self.kind]]

    def handle(self) -> None:
        raise ConnectionError("refused")


@pytest.fixture
def ids(ops: InProcessShop) -> list[str]:
    """For each kind of middleware, a job that it has released and a job that has failed because of a release."""
    ops.jobs.register("blocked")(Blocked)
    ops.jobs.limiter("mail", lambda job: Limit.per_day(1).by(SECRET))
    ops.app.register_blueprint(ops.jobs.dashboard(authorize=lambda: Access("bo", request.args["role"])))
    holder = ops.jobs.dispatch(Blocked("lock"), delay=600).id
    ops.driver().store.acquire(MIDDLEWARE["lock"].lock_key("blocked"), Holder(holder, "receipt"), places=1, seconds=600)
    ops.jobs.dispatch_many([Blocked(kind) for kind in MIDDLEWARE])
    blocked = ops.jobs.dispatch_many([Blocked(kind, releases) for kind in MIDDLEWARE for releases in (1, None)])
    ops.work()
    for job in blocked[::2]:
        ops.jobs.run_now(job.id)
    ops.work()
    return [job.id for job in blocked]


def test_no_page_or_document_shows_a_key_to_the_view_role(ops: InProcessShop, ids: list[str]) -> None:
    client, lists = ops.app.test_client(), ["/failures?by=cause", "/failures?by=job", "/search?q=blocked", "/locks?"]
    with_keys = [*lists, "/log?", *(f"/jobs/{id_}?" for id_ in ids[:-1:2]), *(f"/jobs/{id_}?" for id_ in ids[3::2])]
    others = ["/?", "/jobs?", "/retries?", "/queues/default?", f"/jobs/{ids[1]}?"]

    def showing(role: str, paths: list[str]) -> list[str]:
        responses = {path + form: client.get(f"{path}{form}&role={role}") for path in paths for form in ("", "&json")}
        assert {response.status_code for response in responses.values()} == {200}
        return [path for path, response in responses.items() if SECRET in response.text]

    before = showing("view", ["/locks?"])
    key = MIDDLEWARE["lock"].lock_key("blocked")
    client.post("/locks/free?json&role=act", data={"key": key}, headers={"Authorization": "Bearer x"})

    assert before == showing("view", with_keys + others) == []
    assert len(showing("act", with_keys)) == 2 * len(with_keys)


def test_the_view_role_cannot_find_jobs_by_key(ops: InProcessShop, ids: list[str]) -> None:
    def found(role: str, text: str) -> int:
        return len(ops.app.test_client().get(f"/failures?json&role={role}&q={text}").get_json()["failed"])

    assert (found("act", SECRET), found("view", SECRET), found("view", f"error:{SECRET}")) == (4, 0, 0)
    assert found("view", "max_releases") == 4
