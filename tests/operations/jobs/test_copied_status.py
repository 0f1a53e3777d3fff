"""A `JobInfo` is a value: it can be copied, pickled and returned as JSON in every state."""

from __future__ import annotations

import copy
import dataclasses
import pickle
from contextvars import Context

import pytest
from flask import jsonify

from flask_jobs import current_job
from tests.support.stores import add, drain

COPIES = {
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "pickle": lambda info: pickle.loads(pickle.dumps(info)),
    "replace": dataclasses.replace,
}


def find_in_each_state(shop, **options):
    jobs, found = shop.jobs, {}

    @jobs.task("report", keep_result=60)
    def report():
        current_job.progress(1, 2)
        found["running"] = jobs.find_job(current_job.id)
        return {"pages": 3}

    broken = jobs.task("broken", max_attempts=1)(lambda: current_job.fail("no"))
    add(shop, "new")
    done = jobs.dispatch(report(), **options)
    found["deferred"] = jobs.find_job(done)
    shop.session.commit()
    found["waiting"] = jobs.find_job(done)
    failed, ended = jobs.dispatch(broken(), **options), jobs.dispatch(report(), **options)
    jobs.cancel(ended)
    drain(jobs)
    return found | {"done": jobs.find_job(done), "failed": jobs.find_job(failed), "ended": jobs.find_job(ended)}


@pytest.mark.parametrize("meta", [None, {"owner": 7}])
def test_a_copy_is_equal_and_keeps_its_meta_and_value(shop, meta):
    found = find_in_each_state(shop, meta=meta)

    for how, copied in COPIES.items():
        assert {state: copied(info) for state, info in found.items()} == found, how
        assert [copied(info).meta for info in found.values()] == [meta or {}] * 6, how
        assert copied(found["done"]).value == {"pages": 3}, how


@pytest.mark.parametrize("meta", [None, {"owner": 7}])
def test_a_status_is_valid_json_in_every_state(shop, meta):
    found = find_in_each_state(shop, meta=meta)

    documents = {state: jsonify(info).json for state, info in found.items()}

    assert [each["state"] for each in documents.values()] == [
        "waiting",
        "waiting",
        "running",
        "done",
        "failed",
        "ended",
    ]
    for state, document in documents.items():
        assert document.keys() == dataclasses.asdict(found[state]).keys()
        assert document.keys() >= {"id", "name", "state", "attempt", "progress", "error", "_decode"}


def test_an_unpickled_status_without_meta_needs_no_app(shop):
    pickled = pickle.dumps(find_in_each_state(shop)["waiting"])

    assert Context().run(lambda: pickle.loads(pickled).meta) == {}
