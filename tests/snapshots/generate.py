"""Lists the full text of each precompiled SQL statement of the database driver, with its operations and arguments.

`python -m tests.snapshots.generate` updates the SQL files in this folder. No server is needed: the driver compiles its
statements without connecting.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import _lru_cache_wrapper, cache
from pathlib import Path
from typing import Any

import sqlalchemy as sa

from flask_jobs.drivers.database import DatabaseDriver
from flask_jobs.drivers.database.servers import engines
from flask_jobs.drivers.database.servers.dialect import Statement
from flask_jobs.drivers.database.servers.mysql import watch
from flask_jobs.drivers.database.servers.postgresql import sessions
from tests.snapshots.statement_names import ARGUMENTS, NOT_SENT, STATEMENTS

FOLDER = Path(__file__).parent

URLS = {"sqlite": "sqlite:////jobs.db", "mysql": "mysql+pymysql://", "postgresql": "postgresql+psycopg://"}

_PARTS = "flask_jobs.drivers.database"
_PLACEHOLDER = re.compile(r"%\((\w+)\)s")


def listing(server: str) -> str:
    """Return the statements for one dialect in the order of `STATEMENTS`, listing identical ones once."""
    order = list(STATEMENTS)
    sent = [(name, text) for name, text in _named(server) if name not in NOT_SENT[server]]
    unknown = {name for name, _ in sent} - set(order)
    assert not unknown, f"Describe these statements in tests/snapshots/statement_names.py: {sorted(unknown)}"
    found: dict[str, str] = {}
    for name, text in sorted(sent, key=lambda each: order.index(each[0])):
        found.setdefault(text, name)
    head = f"-- Statements sent to {server}:// databases, written by `python -m tests.snapshots.generate`.\n"
    return head + "".join(f"\n{_comment(name, text)}{formatted(text)};\n" for text, name in found.items())


def used_names() -> set[str]:
    """The entries of `STATEMENTS` that name a statement of at least one server."""
    return {name for server in URLS for name, _ in _named(server) if name not in NOT_SENT[server]}


@cache
def _named(server: str) -> list[tuple[str, str]]:
    """Return each statement's name in `STATEMENTS` and its text, with `:name` placeholders."""
    driver = DatabaseDriver(sa.create_engine(URLS[server]))
    later = [getattr(driver, name) for name in dir(driver) if name.endswith("_statements")]
    later += [driver.partitions._statements, driver.partitions.lines._statements]
    later += [driver.partitions.groups, driver.store._turns]
    parts = [driver, driver.store, driver.bookings, *later]
    found = [each for part in parts for each in _statements(part, set())]
    match server:
        case "postgresql":
            found.append(("sessions.transaction_settings", sessions.transaction_settings(None, durable=False)[:-2]))
            found.append(("Postgresql.begin_replicated", f"SELECT {sessions.UNFLUSHED_UNLESS_REPLICATED}"))
            found.append(("sessions.configure_session", sessions.configuration(":backend_pid", sessions.Session())))
        case "mysql":
            found += [("engines.prepare_session", text) for text in engines._MYSQL_SESSION]
            found.append(("PollingWatch.count", watch._state_query(("default",)).decode()))
    return found


def _statements(part: Any, seen: set[int]) -> Iterator[tuple[str, str]]:
    """Yield the statements of a driver component and, recursively, of its subcomponents."""
    if id(part) in seen or not type(part).__module__.startswith(_PARTS):
        return
    seen.add(id(part))
    for name, value in list(getattr(part, "__dict__", {}).items()):
        for each in _values(value):
            if isinstance(each, Statement):
                yield _label(type(part), name), _with_names(each)
            else:
                yield from _statements(each, seen)


def _values(value: Any) -> list[Any]:
    match value:
        case dict():
            return [each for nested in value.values() for each in _values(nested)]
        case list():
            return value
        case _lru_cache_wrapper():
            return [value(2)]  # compiled per number of values
        case _:
            return [value]


def _label(part: type, name: str) -> str:
    """Return the statement's key in `STATEMENTS`, which may use the component's class or a base class."""
    labels = [f"{cls.__name__}.{name}" for cls in part.__mro__]
    return next((label for label in labels if label in STATEMENTS), labels[0])


def _with_names(statement: Statement) -> str:
    text = " ".join(statement.text.split())
    if statement.names is None:
        return _PLACEHOLDER.sub(r":\1", text).replace("%%", "%")
    names = iter(statement.names)
    return re.sub(r"\?", lambda _: f":{next(names)}", text)


def _comment(name: str, text: str) -> str:
    """Build the comment that says which operations send the statement, what it does and what its arguments are."""
    arguments = dict.fromkeys(re.findall(r"(?<!:):([a-z]\w*)", text))
    width = max(map(len, arguments), default=0)
    lines = [f"-- {STATEMENTS[name]}", f"-- [{name}]"]
    lines += [f"--   :{each:<{width}}  {_describe_argument(name, each)}" for each in arguments]
    return "\n".join(lines) + "\n"


def _describe_argument(name: str, argument: str) -> str:
    return ARGUMENTS.get(f"{name}:{argument}") or ARGUMENTS[argument.rstrip("0123456789")]


_CLAUSES = (
    "SELECT FROM|DELETE FROM|INSERT INTO|SELECT|FROM|WHERE|AND|OR|ORDER BY|LIMIT|RETURNING|ON CONFLICT|"
    "ON DUPLICATE KEY UPDATE|UNION ALL|UNION|VALUES(?![(])|SET|USING|LEFT OUTER JOIN|LEFT JOIN|CROSS JOIN|FOR UPDATE|"
    "WINDOW|OFFSET"
)
_TOKEN = re.compile(rf"'[^']*'|ROWS FROM|\(|\)|; |\b(?:{_CLAUSES})\b|[^'();A-Z]+|.")
_QUERY = re.compile(r"\s*(SELECT|INSERT|UPDATE|DELETE|WITH|VALUES)\b")
_WORDS = re.compile(r" (AND|OR|THEN|ELSE|WITH ORDINALITY)\b")
_INLINE, _WIDTH = 60, 118


def formatted(text: str) -> str:
    """Format the statement with one line per clause and long subqueries indented."""
    lines: list[str] = []
    line = ""
    brackets: list[int | None] = []  # the indent of the line on which a subquery begins, None for other brackets

    def begin_line(indent: int) -> None:
        nonlocal line
        if line.strip():
            lines.append(line.rstrip())
        line = " " * indent

    def indent() -> int:
        return next((begun + 4 for begun in reversed(brackets) if begun is not None), 0)

    for found in _TOKEN.finditer(text):
        token = found[0]
        if token == "(":
            line += token
            is_long = _QUERY.match(text, found.end()) is not None and _length(text, found.end()) > _INLINE
            brackets.append(len(line) - len(line.lstrip()) if is_long else None)
            if is_long:
                begin_line(indent())
        elif token == ")":
            if (begun := brackets.pop()) is not None:
                begin_line(begun)
            line += token
        elif token == "; ":
            line += ";"
            begin_line(indent())
        elif (not brackets or brackets[-1] is not None) and re.fullmatch(_CLAUSES, token):
            begin_line(indent() + 4 * (token in ("AND", "OR")))
            line += token
        else:
            line += token if line.strip() else token.lstrip()
    begin_line(0)
    return "\n".join(part for each in lines for part in _wrapped(each))


def _length(text: str, start: int) -> int:
    """Count the characters from `start` to the closing bracket of the enclosing pair."""
    depth = 1
    for index in range(start, len(text)):
        depth += {"(": 1, ")": -1}.get(text[index], 0)
        if not depth:
            return index - start
    return len(text)


def _wrapped(line: str) -> Iterator[str]:
    """Wrap the line after commas or before keywords, at the shallowest possible nesting depth."""
    indent = " " * (len(line) - len(line.lstrip()) + 4)
    while len(line) > _WIDTH and (cuts := _cuts(line, len(indent))):
        cut = -min(cuts)[-1]
        yield line[:cut].rstrip()
        line = indent + line[cut:].lstrip()
    yield line


def _cuts(line: str, start: int) -> list[tuple[bool, int, int]]:
    """Return possible line breaks as (not after a comma, depth, -position), so that the best one sorts first."""
    cuts, depth, is_quoted = [], 0, False
    for index, character in enumerate(line[:_WIDTH]):
        is_quoted ^= character == "'"
        depth += {"(": 1, ")": -1}.get(character, 0)
        if character == " " and index > start and not is_quoted:
            is_after_comma = line[index - 1] == ","
            if is_after_comma or _WORDS.match(line, index):
                cuts.append((not is_after_comma, depth, -index))
    return cuts


def write(listings: Mapping[str, str]) -> None:
    """Write each listing to its file."""
    FOLDER.mkdir(exist_ok=True)
    for server, text in listings.items():
        (FOLDER / f"{server}.sql").write_text(text, "utf-8")


if __name__ == "__main__":
    write({server: listing(server) for server in URLS})
