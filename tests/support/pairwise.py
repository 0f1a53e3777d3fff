"""Chooses a few of many generated cases, so that each pair of factors still meets in one of them."""

from collections import defaultdict
from itertools import combinations


def choose_pairwise(factors_by_case):
    """Return cases that together have every pair of values that any case has. The choice is deterministic."""
    pairs_by_case = {case: list(combinations(enumerate(factors), 2)) for case, factors in factors_by_case.items()}
    cases_by_pair = defaultdict(list)
    for case, pairs in pairs_by_case.items():
        for pair in pairs:
            cases_by_pair[pair].append(case)
    chosen, missing = set(), set(cases_by_pair)
    for pair, cases in cases_by_pair.items():
        if pair in missing:
            offset = len(chosen) % len(cases)  # equally good cases take turns
            best = max(cases[offset:] + cases[:offset], key=lambda case: len(missing.intersection(pairs_by_case[case])))
            chosen.add(best)
            missing.difference_update(pairs_by_case[best])
    return chosen
