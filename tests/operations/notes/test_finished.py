from __future__ import annotations

from collections import Counter

import pytest

from flask_jobs.drivers.memory.driver import MemoryDriver
from flask_jobs.execution.attempt_log import EndedAttempt
from flask_jobs.operations.notes.finished import (
    MAX_FINISHED,
    FinishedBodies,
    FinishedNotes,
    find_finished,
    finished_body,
    finished_jobs,
    sample_jobs,
)


def attempt(number: int, *, name: str = "mail", seconds: float = 0.5, now: float = 0.0, body: str = "") -> EndedAttempt:
    return EndedAttempt(
        f"id-{number}", name, "default", "done", 1, now - 2.0, now - 1.0 + number / 1e4, seconds, "", body
    )


def test_the_sample_includes_every_job_if_all_fit_within_the_sample_size() -> None:
    finished = [attempt(number) for number in range(10)]

    assert sample_jobs(finished, 10, Counter()) == finished


def test_sample_takes_the_slowest_jobs_of_each_name() -> None:
    finished = [attempt(number, name="mail", seconds=number) for number in range(100)]
    finished += [attempt(200, name="report", seconds=0.1)]

    assert {each.id for each in sample_jobs(finished, 3, Counter())} == {"id-99", "id-98", "id-200"}
    assert [each.id for each in sample_jobs(finished, 1, Counter(mail=7))] == ["id-200"]


def test_jobs_from_several_supervisors_are_listed_newest_first() -> None:
    driver = MemoryDriver()
    now = driver.write_notes([])
    for source in ("a", "b"):
        notes = FinishedNotes(source, host=source, keep=60.0)
        for number in range(0, 400, 2):
            driver.write_notes(notes.add([attempt(number + (source == "b"), now=now)]))

    found = list(finished_jobs(driver))

    assert [job.id for job in found] == [f"id-{number}" for number in reversed(range(400))]
    assert (found[0].host, found[0].waited) == ("b", pytest.approx(1.04, abs=0.01))
    assert [job.id for job in finished_jobs(driver, after=found[99])] == [job.id for job in found[100:]]


def test_the_number_of_finished_jobs_kept_per_supervisor_is_capped() -> None:
    driver, notes = MemoryDriver(), FinishedNotes("a", host="a", keep=3_600.0)
    now = driver.write_notes([])

    for start in range(0, 3 * MAX_FINISHED, 1_000):
        driver.write_notes(notes.add([attempt(start + number, now=now) for number in range(1_000)]))

    assert MAX_FINISHED / 2 <= sum(1 for _ in finished_jobs(driver)) <= MAX_FINISHED / 2 + 100


def test_looking_up_a_finished_job_returns_its_payload_only_if_it_was_stored() -> None:
    driver = MemoryDriver()
    now = driver.write_notes([])
    driver.write_notes(
        FinishedNotes("a", host="web-1", keep=60.0, keep_fields=True).add([attempt(1, now=now, body="ä")])
    )
    driver.write_notes(FinishedNotes("b", host="web-2", keep=60.0).add([attempt(2, now=now, body="ä")]))

    first, second = find_finished(driver, "id-1"), find_finished(driver, "id-2")

    assert first is not None
    assert second is not None
    assert (first.host, second.host) == ("web-1", "web-2")
    assert (finished_body(driver, "id-1"), finished_body(driver, "id-2")) == ("ä", None)
    assert find_finished(driver, "id-3") is None


def test_each_finished_job_gets_its_own_payload_even_if_other_jobs_are_skipped() -> None:
    driver = MemoryDriver()
    notes = FinishedNotes("a", host="a", keep=60.0, keep_fields=True)
    now = driver.write_notes([])
    for number in range(0, 500, 10):
        driver.write_notes(
            notes.add([attempt(each, now=now, body=f"body {each}") for each in range(number, number + 10)])
        )
    driver.delete_notes("finished-bodies", ["id-300"])
    bodies = FinishedBodies(driver)

    found = [bodies.of(job) for job in finished_jobs(driver) if not int(job.id[3:]) % 3]

    assert found == ["" if number == 300 else f"body {number}" for number in range(498, -1, -3)]
