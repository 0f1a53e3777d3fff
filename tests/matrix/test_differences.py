"""The comparison of the differential rows accepts exactly the listed corrections."""

import pytest

from tests.matrix.differences import Correction, find_problems

CORRECTION = Correction(
    reason="The job was lost.", release="0.2.0", programs={"ending": ["close"]}, old={"jobs": 0}, new={"jobs": 1}
)


def results(jobs, error=None, ending="close"):
    return [({"statement": "SET", "ending": ending}, {"jobs": jobs, "error": error})]


def test_equal_results_and_listed_corrections_are_accepted():
    assert find_problems(results(1), results(1), []) == []
    assert find_problems(results(0), results(1), [CORRECTION]) == []


def test_a_difference_is_reported_with_its_programs():
    old, new = results(0) + results(0, ending="remove"), results(1) + results(1, ending="remove")

    assert find_problems(old, new, []) == ["Not listed: jobs 0 -> 1, in:\n  statement: SET; ending: close | remove"]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (results(0), results(0), "but is {'jobs': 0} -> {'jobs': 0}"),
        (results(0), results(2), "but is {'jobs': 0} -> {'jobs': 2}"),
        (results(2), results(1), "but is {'jobs': 2} -> {'jobs': 1}"),
        (results(0), results(1, error="StoreRefused"), "Not listed: error None -> 'StoreRefused'"),
        (results(1, ending="commit"), results(1, ending="commit"), "selects no program"),
    ],
)
def test_a_correction_accepts_nothing_but_its_own_difference(old, new, message):
    (problem,) = find_problems(old, new, [CORRECTION])

    assert message in problem
