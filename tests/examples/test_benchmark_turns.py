"""The shop benchmark interleaves its contenders, and compares adjacent turns."""

from __future__ import annotations

from benchmarks.contenders import SideError
from benchmarks.shop.measurements import JOBS, Size
from benchmarks.shop.sections import DEFAULTS, HUEY, SECTIONS
from benchmarks.shop.targets import compare_with_targets
from benchmarks.shop.turns import TURN_RATES, Counters, interleave

TURN = Counters(cpu_seconds=1, round_trips=0, jobs=10, seconds=1)

# The ratios of the totals and of the medians are below 1, unlike the median of the ratios.
RESULTS = {
    "Redis": {
        DEFAULTS.label: {JOBS: [223], TURN_RATES: [110, 360, 200, "not measured"]},
        HUEY.label: {JOBS: [300], TURN_RATES: [100, 300, 400, 400]},
    }
}


def test_the_order_of_the_turns_is_reversed_in_every_other_round() -> None:
    order = []

    interleave("abc", 3, lambda name: order.append(name) or TURN)

    assert "".join(order) == "abccbaabc"


def test_a_contender_that_fails_or_runs_out_of_jobs_drops_out_and_the_others_continue() -> None:
    error = SideError("its worker has ended")
    outcomes = {"failing": [TURN, error], "drained": [TURN, None], "steady": [TURN] * 3}

    def take(name: str) -> Counters | None:
        if (outcome := outcomes[name].pop(0)) is error:
            raise error
        return outcome

    turns, errors = interleave(list(outcomes), 3, take)

    assert turns == {"failing": [TURN], "drained": [TURN], "steady": [TURN] * 3}
    assert errors == {"failing": error}


def test_the_report_shows_the_rate_and_the_median_ratio_of_adjacent_turns_with_its_range() -> None:
    _, table = SECTIONS["throughput"].render(RESULTS, Size())

    head, _, ours, _ = (" ".join(line.split()) for line in table.splitlines())
    assert head == "| Redis | jobs/s | ratio to Huey, 1 thread |"
    assert ours == "| flask_jobs, 1 thread | 223 | 1.10 (0.50 to 1.20) |"


def test_a_target_is_compared_with_the_ratios_of_adjacent_turns() -> None:
    assert list(compare_with_targets("latency", RESULTS)) == [
        "Redis: jobs/s of flask_jobs, 1 thread relative to Huey, 1 thread: 1.10 (0.50 to 1.20) (target ≥ 1.20, missed)"
    ]
