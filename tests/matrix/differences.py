"""Compares the results of two releases, allowing for the wrong results that have been corrected."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

STORES = ("sqlite", "fake", "postgresql", "mariadb", "redis")

Program = Mapping[str, str]
Result = Mapping[str, object]
Results = Sequence[tuple[Program, Result]]


@dataclass(frozen=True, kw_only=True)
class Correction:
    """A wrong result of `release`.

    `programs` selects by the names in the tables, and a part that it omits may have any value. Every selected program
    must give the values in `old` on that release, and those in `new` on the checkout.
    """

    reason: str
    release: str
    programs: Mapping[str, Sequence[str]]
    old: Result
    new: Result
    stores: Sequence[str] = STORES

    def selects(self, program: Program) -> bool:
        return all(program.get(part) in names for part, names in self.programs.items())


def find_problems(old: Results, new: Results, corrections: Sequence[Correction]) -> list[str]:
    """Describe the differences that are not listed, and the listed ones that do not occur."""
    programs = [program for program, _ in old]
    assert programs, "no program has run"
    assert programs == [program for program, _ in new], "the releases have run different programs"
    found = defaultdict(list)
    for (program, before), (_, after) in zip(old, new, strict=True):
        for problem in _compare(before, after, [each for each in corrections if each.selects(program)]):
            found[problem].append(program)
    unused = [each for each in corrections if not any(map(each.selects, programs))]
    return [
        *(f"{problem}, in:\n{_describe(affected)}" for problem, affected in found.items()),
        *(f"Listed, but selects no program: {each.reason}" for each in unused),
    ]


def _compare(before: Result, after: Result, corrections: Sequence[Correction]) -> Iterator[str]:
    for each in corrections:
        actual = {key: before[key] for key in each.old}, {key: after[key] for key in each.new}
        if actual != (each.old, each.new):
            yield f"Listed as {each.old} -> {each.new} ({each.reason}), but is {actual[0]} -> {actual[1]}"
    listed = {key for each in corrections for key in each.old.keys() & each.new.keys()}
    if changed := [key for key in before if before[key] != after[key] and key not in listed]:
        yield "Not listed: " + ", ".join(f"{key} {before[key]!r} -> {after[key]!r}" for key in changed)


def _describe(programs: Sequence[Program]) -> str:
    """List the programs, merging those that differ in only one part into one line."""
    rows = [{part: (name,) for part, name in program.items()} for program in programs]
    for part in reversed(programs[0]):
        merged = defaultdict(tuple)
        for row in rows:
            merged[tuple({**row, part: ()}.items())] += row[part]
        rows = [{**dict(others), part: names} for others, names in merged.items()]
    return "\n".join("  " + "; ".join(f"{part}: {' | '.join(names)}" for part, names in row.items()) for row in rows)
