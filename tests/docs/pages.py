"""Finds the documentation pages and runs their examples.

- A Python block after a comment ``<!-- file: app.py -->`` is written to that file. After ``<!-- change: app.py -->``
  its lines replace those of the file that assign the same names, and after ``<!-- append: app.py -->`` they are
  added at its end.
- Any other Python block is executed, in one namespace per page (see `sandbox.open_shop`).
- In a console block ``flask --app NAME …`` runs in a subprocess, on the files that the page has written.
- In a console block each line that begins with ``$`` is run, and each line below it must be a whole line of its output,
  in order. Ids, times and whatever else differs between runs are ignored (see `_VARYING`). A line that is only ``…``
  marks omitted output. The exit code must be 0, unless ``echo $?`` follows.

Setup code that a page should not display goes in a comment ``<!-- code: python``.
"""

from __future__ import annotations

import getpass
import re
import socket
from collections.abc import Iterator
from pathlib import Path

from sybil import Document, Example, Sybil
from sybil.evaluators.python import PythonEvaluator
from sybil.parsers.markdown import CodeBlockParser

from .sandbox import ID, Sandbox

ROOT = Path(__file__).resolve().parents[2]
_OUTSIDE_MANUAL = ("README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "example_app/README.md", "tests/README.md")
PAGES = sorted([*(ROOT / name for name in _OUTSIDE_MANUAL), *(ROOT / "docs").rglob("*.md")])

_FILE = re.compile(r"<!-- (file|change|append): (\S+) -->\n\s*$")
_VARYING = (
    (ID, "ID"),
    (re.compile(r"\b[0-9a-f]{16}\b"), "CAUSE"),
    (re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.,]*(Z|[+-]\d\d:\d\d)?"), "TIME"),
    (re.compile(r"(\bin )?\b\d[\d.,]*(e-\d+)? ?(ms|s|min|h|d)\b( ago)?|\bnow\b"), "DURATION"),
    (re.compile(r"\b[A-Z][a-z]{2} \d\d? [A-Z][a-z]{2}( \d{4})? \d\d:\d\d(:\d\d)?"), "TIME"),
    (re.compile(r"\bworker-\d+"), "worker"),  # the examples' workers run without a supervisor
    (re.compile(r"\b(pid|[Ss]upervisor|line) \d+"), r"\1 N"),
    (re.compile(rf"\b(web-1|{re.escape(socket.gethostname())})\b"), "HOST"),
    (re.compile(rf"\b(ada|{re.escape(getpass.getuser())})@HOST"), "USER@HOST"),
    (re.compile(r"(?<![\w:/])/(?:[\w.\[\]-]+/)+(?=[\w-]+\.\w+)"), "FOLDER/"),
    (re.compile(r"[-─━=^~]{3,}"), "---"),
    (re.compile(r"\s+"), " "),
)

_python = PythonEvaluator()


def parse_page(page: Path, sandbox: Sandbox) -> Document:
    """Parse the page, and bind its examples to the sandbox."""

    def run_python(example: Example) -> None:
        name = _FILE.search(example.document.text[: example.region.start])
        if example.document.text[: example.region.start].endswith("<!-- shop -->\n"):
            return  # the sandbox has run it
        if name is None:
            _python(example)
        elif name[1] == "change":
            sandbox.change(name[2], example.parsed)
        elif name[1] == "append":
            with (sandbox.folder / name[2]).open("a", encoding="utf-8") as file:
                file.write(f"\n\n{example.parsed}")
        else:
            path = sandbox.folder / name[2]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(example.parsed, encoding="utf-8")

    def run_console(example: Example) -> None:
        _run_console(example.parsed, sandbox)

    parsers = [CodeBlockParser("python", run_python), CodeBlockParser("console", run_console)]
    document = Sybil(parsers).parse(page)
    document.namespace = sandbox.names
    document.namespace["pages"] = page.parent
    return document


def _run_console(text: str, sandbox: Sandbox) -> None:
    commands = list(_commands(text))
    following = [command for command, _ in commands[1:]] + [""]
    for (command, expected), after in zip(commands, following, strict=True):
        output = sandbox.run(command)
        assert sandbox.exit_code == 0 or "echo $?" in (command, after), (
            f"$ {command}\nexits with {sandbox.exit_code}\n{output}"
        )
        _check(command, expected, output)


def _commands(text: str) -> Iterator[tuple[str, str]]:
    for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
        command, _, output = part.replace("\\\n", " ").partition("\n")
        yield command.partition("  #")[0].strip(), output


def _check(command: str, expected: str, output: str) -> None:
    printed = map(_normalize, output.splitlines())
    for line in expected.splitlines():
        if line.strip() not in ("", "…"):
            assert _normalize(line) in printed, f"$ {command}\ndoes not print {line!r} (from there on), but\n{output}"


def _normalize(line: str) -> str:
    for pattern, placeholder in _VARYING:
        line = pattern.sub(placeholder, line)
    return line.strip()


def visible_text(page: Path) -> str:
    """Return the page without its comments, which hold the hidden setup and checks."""
    return re.sub(r"<!-- code:.*?-->\n?", "", page.read_text("utf-8"), flags=re.DOTALL)


def python_blocks(page: Path) -> list[str]:
    """Return the page's visible Python blocks."""
    return re.findall(r"^```python\n(.*?)^```", visible_text(page), re.MULTILINE | re.DOTALL)


def prose(page: Path) -> str:
    """Return the page without its comments and code blocks."""
    return re.sub(r"^ *```.*?^ *```", "", visible_text(page), flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    """Return the anchors of the page's headings, which GitHub and Sphinx derive in the same way."""
    headings = re.findall(r"^#{1,4} (.+)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
