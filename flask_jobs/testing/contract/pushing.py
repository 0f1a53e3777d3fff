"""Tests of `push`. Jobs are deduplicated by id, and stored in order before the call returns."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from ...driver import PORTION, Driver
from ...driver.envelope import Ack, After, At, Settlement
from ...driver.pushes import Push, Pushed
from ...errors import InvalidArgument
from .support import BAD_NAMES, Advance, Contract, envelope, fail, id_list, pop, pop_ids, pop_one, push, room_for


class PushContract(Contract):
    """Storing jobs, and validating queue names."""

    def test_a_pushed_job_is_popped_unchanged(self, driver: Driver, second: Driver) -> None:
        sent = envelope(queue="mail-High_1.a", name="shop.orders:send/invoice")

        results = driver.push([Push(sent)])

        reservation = pop_one(second, "mail-High_1.a")
        assert results == [Pushed(sent.id, stored=True)]
        assert reservation.envelope == sent
        assert (reservation.attempt, reservation.history, reservation.retry_until) == (1, (), None)
        assert reservation.pushed_at <= reservation.now

    @pytest.mark.parametrize(
        "fields",
        [{"body": "~ é 漢 \U0001f600 \\ '\" %s :x ? " * 20_000}, {"retried_from": envelope().id}],
        ids=["a large body", "the id of the original job"],
    )
    def test_an_envelope_round_trips_unchanged(self, driver: Driver, fields: dict[str, Any]) -> None:
        sent = replace(envelope(), **fields)

        driver.push([Push(sent)])

        assert pop_one(driver).envelope == sent

    def test_a_relative_deadline_starts_at_the_push_and_uses_the_store_clock(self, driver: Driver) -> None:
        driver.push([Push(envelope(), retry_until=After(3_600.0))])

        reservation = pop_one(driver)
        assert reservation.retry_until == pytest.approx(reservation.pushed_at + 3_600.0, abs=5.0)

    def test_a_deadline_can_be_a_timestamp(self, driver: Driver) -> None:
        driver.push([Push(envelope(), retry_until=At(2_000_000_000.25))])

        assert pop_one(driver).retry_until == 2_000_000_000.25

    def test_a_bulk_push_accepts_deadlines_in_the_past(self, driver: Driver) -> None:
        driver.push([Push(envelope(), retry_until=deadline) for deadline in (After(0.0), At(0.0), None)])

        popped = [pop_one(driver) for _ in range(3)]
        assert popped[0].retry_until == pytest.approx(popped[0].pushed_at, abs=5.0)
        assert [one.retry_until for one in popped[1:]] == [0.0, None]

    def test_pushing_nothing_stores_nothing(self, driver: Driver) -> None:
        assert driver.push([]) == []
        assert driver.size("default").ready == 0

    def test_a_push_of_several_chunks_stores_all_jobs_in_order(self, driver: Driver) -> None:
        ids = push(driver, 2 * PORTION + 7)

        popped: list[str] = []
        while len(popped) < len(ids) and (found := pop(driver, room=room_for(500)).reservations):
            # On a slow machine, expired leases would otherwise be popped again for ever.
            driver.settle([Ack(one) for one in found])
            popped += id_list([one for one in found if one.counters.interruptions == 0])

        assert popped == ids

    @pytest.mark.parametrize("stage", ["waiting", "delayed", "reserved", "acked", "failed"])
    def test_a_duplicate_id_is_not_stored_again(self, driver: Driver, second: Driver, stage: str) -> None:
        first = envelope()
        driver.push([Push(first, due=After(self.delay) if stage == "delayed" else After(0.0))])
        if stage in ("reserved", "acked", "failed"):
            reservation = pop_one(driver)
            ends: dict[str, list[Settlement]] = {"acked": [Ack(reservation)], "failed": [fail(reservation)]}
            driver.settle(ends.get(stage, []))
        before = driver.size("default")

        results = second.push([Push(first)])

        if self.answers_repeats:
            assert results == [Pushed(first.id, stored=False)]
            assert driver.size("default") == before
        assert pop_ids(driver, amount=2) == [first.id] * before.ready

    @pytest.mark.parametrize("ends", ["acked", "failed"])
    def test_a_bulk_push_skips_the_ids_of_finished_jobs(self, driver: Driver, ends: str) -> None:
        used = envelope()
        new = envelope()
        driver.push([Push(used)])
        reservation = pop_one(driver)
        driver.settle([Ack(reservation) if ends == "acked" else fail(reservation)])

        results = driver.push([Push(used), Push(new)])

        assert not self.answers_repeats or [result.stored for result in results] == [False, True]
        assert pop_ids(driver, amount=3) == [new.id]

    def test_a_bulk_push_returns_a_result_for_each_job(self, driver: Driver) -> None:
        known = envelope()
        new = envelope()
        other = envelope()
        driver.push([Push(known)])

        results = driver.push([Push(new), Push(known), Push(other), Push(new)])

        assert not self.answers_repeats or [result.stored for result in results] == [True, False, True, False]
        assert pop_ids(driver, amount=5) == [known.id, new.id, other.id]

    def test_an_id_can_be_reused_after_the_deduplication_window(self, driver: Driver, advance: Advance) -> None:
        used = envelope()
        driver.push([Push(used)])
        driver.settle([Ack(pop_one(driver))])
        advance(self.remember_ids)

        (result,) = driver.push([Push(used)])

        assert result.stored
        assert pop_one(driver).envelope == used

    def test_queue_names_are_compared_exactly(self, driver: Driver) -> None:
        names = ["a.b", "A.b", "a-b", "a_b", "ab", "a.b.", "a" * 80]
        ids = {name: push(driver, queue=name) for name in names}

        assert {name: pop_ids(driver, name, amount=2) for name in names} == ids

    @pytest.mark.parametrize("name", BAD_NAMES)
    def test_an_invalid_queue_name_is_rejected_before_anything_is_stored(self, driver: Driver, name: str) -> None:
        good = envelope()

        with pytest.raises(InvalidArgument):
            driver.push([Push(good), Push(envelope(queue=name))])
        with pytest.raises(InvalidArgument):
            driver.pop(["default", name], "token", room_for())
        with pytest.raises(InvalidArgument):
            driver.size(name)

        assert driver.size("default").ready == 0
