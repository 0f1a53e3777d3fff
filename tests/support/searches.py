"""A Hypothesis strategy for dashboard search queries."""

from __future__ import annotations

from hypothesis import strategies as st

_PREFIXES = ("", "name:", "queue:", "error:", "tag:", "since:", "until:", "word=", "word.deep=", "=", ":", '"')
_SUFFIXES = (
    "",
    "2h",
    "14:30",
    "2026-12-01",
    "0001-01-01",
    "9999-12-31",
    "9" * 150 + "w",
    "\x00\x1b[31m",
    "<b>",
    "x" * 10_000,
)


def any_search() -> st.SearchStrategy[str]:
    """Generate queries of arbitrary words, many of them with a complete or partial qualifier."""
    word = st.builds(str.__add__, st.sampled_from(_PREFIXES), st.sampled_from(_SUFFIXES) | st.text(max_size=20))
    return st.lists(word, max_size=4).map(" ".join)
