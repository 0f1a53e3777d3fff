"""Tests of notes and the schedule state stored in them. A note is a small expiring document shared by processes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from ...driver import KeepsNotes, KeepsSchedules
from ...driver.envelope import NOW, After, At, Envelope, Key, Ties, When
from ...driver.notes import LONGEST_NOTE, Note, ScheduleStep
from ...driver.pushes import Push, Pushed
from ...driver.stored import Sizes
from ...errors import InvalidArgument
from .arranging import existing
from .support import THREADS, Advance, Contract, envelope, pop, pop_ids, push, until

BAD_NOTES = [
    *[(name, "a", "") for name in ("", "a b", "x" * 151, "ä", "b\n")],
    *[("a", name, "") for name in ("", "a b", "x" * 151, "ä", "b\n")],
    ("a", "b", "ä"),
    ("a", "b", "x" * (LONGEST_NOTE + 1)),
]
"""Invalid (kind, key, text) combinations, which some stores cannot represent."""


def note(key: str, text: str = "{}", *, kind: str = "roster", at: When = NOW, seconds: float = 60.0) -> Note:
    """Build a note that expires after a minute by default."""
    return Note(kind, key, text, seconds, at)


def keys(driver: KeepsNotes, kind: str = "roster") -> list[str]:
    """Return the keys of the newest notes of the given kind."""
    return [found.key for found in driver.notes(kind, limit=1_000)]


class KeepsNotesContract(Contract):
    """The tests for the capability `KeepsNotes`."""

    capability = KeepsNotes

    def test_notes_are_shared_between_processes_and_timestamped_by_the_store(
        self, driver: KeepsNotes, second: KeepsNotes, advance: Advance
    ) -> None:
        text = '{"queues": ["\\u6f22"], "sep": "\\u001f", "percent": "100 % %s ? :a", "slash": "\\\\"}'
        now = driver.write_notes([note("web-1:17", text, seconds=60.0)])
        advance(0.2)

        found = existing(second.find_note("roster", "web-1:17"))

        assert (found.kind, found.key, found.text) == ("roster", "web-1:17", text)
        assert (found.at, found.until) == pytest.approx((now, now + 60.0), abs=0.01)
        assert 0.2 <= found.age < 30.0
        assert second.notes("roster")[0].text == text

    def test_writing_a_note_replaces_an_existing_note_with_the_same_kind_and_key(
        self, driver: KeepsNotes, second: KeepsNotes
    ) -> None:
        driver.write_notes([note("a", "1"), note("b", "1"), note("a", "1", kind="levels"), note("a", "2")])
        second.write_notes([note("a", "3"), note("A", "other")])
        second.write_notes([note("a", "3"), note("A", "other")])

        assert {found.key: found.text for found in driver.notes("roster")} == {"a": "3", "b": "1", "A": "other"}
        assert [found.text for found in driver.notes("levels")] == ["1"]

    def test_notes_are_paged_newest_first_without_skipping_equal_timestamps(self, driver: KeepsNotes) -> None:
        now = driver.write_notes([])
        written = [note(f"{number % 4}-{number}", at=At(now + number % 4), seconds=60.0) for number in range(20)]
        driver.write_notes(written)

        pages = []
        before = None
        while page := driver.notes("roster", before=before, limit=3):
            pages.append([found.key for found in page])
            before = page[-1].at, page[-1].key

        expected = sorted((name.key for name in written), reverse=True)
        assert [key for page in pages for key in page] == expected
        assert {len(page) for page in pages[:-1]} == {3}
        assert [found.key[0] for found in driver.notes("roster", since=now + 2)] == ["3"] * 5 + ["2"] * 5

    def test_the_newest_notes_of_several_kinds_are_read_in_one_call(self, driver: KeepsNotes) -> None:
        now = driver.write_notes([])
        written = [(number, kind) for number in range(4) for kind in ("roster", "levels")]
        driver.write_notes([note(f"{number}", kind=kind, at=At(now + number % 3)) for number, kind in written])

        found = driver.newest_notes({"roster": 3, "levels": 9, "unknown": 5})

        assert {kind: [each.key for each in notes] for kind, notes in found.items()} == {
            "roster": ["2", "1", "3"],
            "levels": ["2", "1", "3", "0"],
            "unknown": [],
        }
        assert {(each.kind, each.text) for each in found["levels"]} == {("levels", "{}")}
        assert driver.newest_notes({}) == {}

    def test_the_ttl_of_a_note_is_measured_from_its_timestamp(
        self, driver: KeepsNotes, second: KeepsNotes, advance: Advance
    ) -> None:
        driver.write_notes([note("old", at=After(-59.5), seconds=60.0), note("young", at=After(-30.0), seconds=60.0)])

        advance(0.6)

        assert keys(second) == ["young"]
        assert second.find_note("roster", "old") is None

    def test_trimming_keeps_the_newest_notes_and_affects_only_the_kinds_written(self, driver: KeepsNotes) -> None:
        now = driver.write_notes([note("other", kind="levels")])
        driver.write_notes([note(f"{number:03}", at=At(now + number / 1_000)) for number in range(250)], keep=1_000)

        def only_the_newest_are_left() -> bool:
            # A driver may trim old notes only after a number of writes.
            driver.write_notes([note("999", at=At(now + 1.0))] * 100, keep=10)
            return keys(driver) == ["999", *(f"{number:03}" for number in range(249, 240, -1))]

        until(only_the_newest_are_left)
        assert keys(driver, "levels") == ["other"]

    def test_delete_notes_returns_the_number_actually_deleted(self, driver: KeepsNotes, second: KeepsNotes) -> None:
        driver.write_notes([note("a"), note("b"), note("c"), note("a", kind="levels")])

        assert driver.delete_notes("roster", ["a", "b", "unknown"]) == 2
        assert second.delete_notes("roster", ["a", "b"]) == 0
        assert second.delete_notes("roster", []) == 0
        assert (keys(second), keys(second, "levels")) == (["c"], ["a"])

    def test_a_thousand_notes_can_be_written_in_one_call(self, driver: KeepsNotes) -> None:
        written = [note(f"{number:04}") for number in range(1_000)]

        driver.write_notes(written)

        assert sorted(keys(driver)) == [each.key for each in written]

    @pytest.mark.parametrize(("kind", "key", "text"), BAD_NOTES)
    def test_an_invalid_note_is_rejected_on_creation(self, kind: str, key: str, text: str) -> None:
        with pytest.raises(InvalidArgument, match=r"is not a valid note|The text of the note"):
            Note(kind, key, text, 60.0)


KEY = Key("digest-of-a-key", "reports.morning")


def step(
    before: str | None, after: str, job: Envelope | None = None, *, name: str = "reports.morning", seconds: float = 60.0
) -> ScheduleStep:
    """Build a schedule step that changes the note from `before` to `after`, and pushes `job` if given."""
    note = Note("schedule", name, after, seconds)
    return ScheduleStep(note, before, None if job is None else Push(job), if_held=f"{after}, dropped")


def text(driver: KeepsSchedules, name: str = "reports.morning") -> str | None:
    """Return the text of the schedule's note."""
    found = driver.find_note("schedule", name)
    return None if found is None else found.text


class KeepsSchedulesContract(Contract):
    """The tests for the capability `KeepsSchedules`."""

    capability = KeepsSchedules

    def test_a_schedule_step_writes_its_note_and_pushes_its_job(
        self, driver: KeepsSchedules, second: KeepsSchedules
    ) -> None:
        job = envelope()

        results = driver.advance([step(None, "7:00"), step("7:00", "8:00", job)])

        assert results == [True, Pushed(job.id)]
        assert text(second) == "8:00"
        assert pop(second).reservations[0].envelope == job

    def test_a_schedule_step_changes_nothing_if_its_expected_state_is_outdated(
        self, driver: KeepsSchedules, second: KeepsSchedules
    ) -> None:
        driver.advance([step(None, "7:00")])

        results = second.advance([step(None, "8:00", envelope()), step("6:00", "8:00", envelope())])

        assert results == [False, False]
        assert (text(driver), driver.size("default")) == ("7:00", Sizes())

    def test_only_one_of_several_concurrent_steps_pushes_its_job(
        self, driver: KeepsSchedules, second: KeepsSchedules
    ) -> None:
        names = [f"schedule-{number}" for number in range(5)]
        driver.advance([step(None, "0", name=name) for name in names])

        def run(process: KeepsSchedules) -> int:
            pushed = 0
            for tick in range(5):
                steps = [step(f"{tick}", f"{tick + 1}", envelope(), name=name) for name in names]
                pushed += sum(result is not False for result in process.advance(steps))
            return pushed

        with ThreadPoolExecutor(THREADS) as pool:
            pushed = sum(pool.map(run, [driver, second] * (THREADS // 2)))

        assert {text(driver, name) for name in names} == {"5"}
        assert driver.size("default").ready == pushed == 25

    def test_a_repeated_schedule_step_does_not_duplicate_its_job(self, driver: KeepsSchedules) -> None:
        job = envelope()
        driver.advance([step(None, "7:00", job)])

        assert driver.advance([step(None, "7:00", job)]) == [False]
        assert pop_ids(driver, amount=2) == [job.id]

    def test_a_scheduled_job_is_not_duplicated_after_its_note_is_lost(self, driver: KeepsSchedules) -> None:
        job = envelope()
        driver.advance([step(None, "7:00", job)])
        driver.delete_notes("schedule", ["reports.morning"])

        results = driver.advance([step(None, "7:00", job)])

        assert results == [Pushed(job.id, stored=False)]
        assert (text(driver), driver.size("default")) == ("7:00", Sizes(ready=1))

    def test_a_schedule_step_records_a_dropped_job_if_the_unique_key_is_held(self, driver: KeepsSchedules) -> None:
        first, late = (envelope(ties=Ties(key=KEY)) for _ in range(2))

        results = driver.advance([step(None, "7:00", first), step("7:00", "8:00", late)])

        assert results == [Pushed(first.id), Pushed(late.id, stored=False, holder=first.id)]
        assert text(driver) == "8:00, dropped"
        assert pop_ids(driver, amount=2) == [first.id]

    def test_an_expired_schedule_note_counts_as_missing(self, driver: KeepsSchedules, advance: Advance) -> None:
        driver.advance([step(None, "old", seconds=self.delay / 2)])
        advance(self.delay)

        assert driver.advance([step("old", "older"), step(None, "new")]) == [False, True]
        assert text(driver) == "new"

    def test_schedule_steps_are_applied_independently_and_in_order(self, driver: KeepsSchedules) -> None:
        jobs = [envelope() for _ in range(3)]

        results = driver.advance(
            [
                step(None, "1", jobs[0], name="b"),
                step("1", "2", jobs[1], name="a"),
                step("1", "2", jobs[2], name="b"),
                step(None, "1", name="a"),
            ]
        )

        assert results == [Pushed(jobs[0].id), False, Pushed(jobs[2].id), True]
        assert (text(driver, "a"), text(driver, "b")) == ("1", "2")
        assert pop_ids(driver, amount=3) == [jobs[0].id, jobs[2].id]

    def test_a_step_writes_its_note_with_the_given_timestamp(self, driver: KeepsSchedules) -> None:
        now = driver.write_notes([])
        driver.advance([ScheduleStep(Note("schedule", "a", "1", 60.0, At(now + 1_000.0)), None)])

        found = driver.notes("schedule")[0]

        assert (found.at, found.until) == pytest.approx((now + 1_000.0, now + 1_060.0), abs=0.01)

    def test_a_thousand_steps_can_be_applied_in_one_call(self, driver: KeepsSchedules) -> None:
        jobs = [envelope() for _ in range(1_000)]

        results = driver.advance([step(None, "1", job, name=f"s{number}") for number, job in enumerate(jobs)])

        assert results == [Pushed(job.id) for job in jobs]
        assert driver.size("default") == Sizes(ready=1_000)

    def test_a_step_with_an_invalid_queue_is_rejected_before_any_write(self, driver: KeepsSchedules) -> None:
        with pytest.raises(InvalidArgument):
            driver.advance([step(None, "1", name="a"), step(None, "1", envelope(queue="a b"))])

        assert text(driver, "a") is None

    def test_a_schedule_step_does_not_affect_other_jobs(self, driver: KeepsSchedules) -> None:
        waiting = push(driver, 2)
        job = envelope()

        driver.advance([step(None, "1", job)])

        assert sorted(pop_ids(driver, amount=3)) == sorted([*waiting, job.id])
