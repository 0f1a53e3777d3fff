"""The redactor finds what a search for each value would find, at a cost that does not depend on their number."""

import json
import random
import re
import sys
from urllib.parse import quote, quote_plus

import pytest

from flask_jobs._internal.redaction import HIDDEN, Redactor


def spellings(value):
    data = value.encode()
    escaped = repr(value)[1:-1], repr(data)[2:-1], json.dumps(value)[1:-1], json.dumps(value, ensure_ascii=False)[1:-1]
    quoted = quote_plus(data), *(quote(data, safe) for safe in ("", "/", "!#$%&'()*+,/:;=?@[]"))
    return {value.strip(), *escaped, *quoted} if value.strip() else set()


def beginnings(value, text):
    end = 0
    while (start := text.find(value[:16], end)) >= 0:
        end = start + max(length for length in range(len(value) + 1) if text.startswith(value[:length], start))
        yield start, end


def spans(value, text):
    if len(value) < 6:
        return [word.span() for word in re.finditer(rf"(?<![^\W_]){re.escape(value)}(?![^\W_])", text)]
    endings = beginnings(value[::-1], text[::-1]) if len(value) > 16 else ()
    return [*beginnings(value, text), *((len(text) - end, len(text) - start) for start, end in endings)]


def redact_one_by_one(values, text):
    """The reference: search the text for every spelling of every value."""
    redacted, position = "", 0
    for start, end in sorted(span for value in values for each in spellings(value) for span in spans(each, text)):
        if start >= position:
            redacted += text[position:start] + HIDDEN
        position = max(position, end)
    return redacted + text[position:]


@pytest.mark.parametrize("alphabet", ["ab", "aaaaaaab", "abc _", f'a/"ä\n{chr(sys.maxunicode)}'], ids=ascii)
@pytest.mark.parametrize("amount", [1, 5, 100])
@pytest.mark.ci
def test_redactor_matches_a_naive_implementation(alphabet, amount):
    generator = random.Random(f"{alphabet!a}{amount}")

    def word(longest):
        return "".join(generator.choices(alphabet, k=generator.randint(0, longest)))

    def quotation(value):
        text = generator.choice(sorted(spellings(value)) or [""])
        cut = generator.randint(0, len(text))
        return generator.choice([text, text[:cut], text[cut:]]) + word(2)

    for _ in range(20):
        # Values that share their beginning or their end, and that overlap themselves.
        stems = ["", word(24), word(3) * 9]
        values = [generator.choice(stems) + word(7) + generator.choice(stems) for _ in range(amount)]
        redactor = Redactor(values)
        for _ in range(5):
            text = "".join(map(quotation, generator.choices(values, k=generator.randint(0, 4))))

            assert redactor(text) == redact_one_by_one(values, text), (values, text)


def count_lines(call):
    """Return how many lines of Python the call executes."""
    lines, previous = 0, sys.gettrace()

    def trace(frame, event, argument):
        nonlocal lines
        lines += event == "line"
        return trace

    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(previous)
    return lines


@pytest.mark.parametrize(
    "pattern",
    ["{}", "reader{}@example.org", "{}@newsletter.example.org", "https://example.org/users/{}", "{:030}"],
)
def test_redaction_cost_grows_sublinearly_with_the_number_of_values(pattern):
    def work(amount):
        redactor = Redactor(map(pattern.format, range(amount)))
        redactor("")  # builds the index
        texts = [f"sent to {pattern.format(number)}" for number in range(40, 60)]
        assert {redactor(text) for text in texts} == {f"sent to {HIDDEN}"}
        return count_lines(lambda: list(map(redactor, texts)))

    assert work(10_000) < 2 * work(100)
