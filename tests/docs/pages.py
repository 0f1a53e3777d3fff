"""Finds the documentation pages and runs their examples.

- A Python block after a comment ``<!-- file: app.py -->`` is written to that file. After ``<!-- change: app.py -->``
  its lines replace those of the file that assign the same names.
- Any other Python block is executed, in one namespace per page (see `sandbox.open_shop`).
- In a console block ``flask --app NAME …`` runs in a subprocess, on the files that the page has written.
- In a console block each line that begins with ``$`` is run, and the lines below it must be in its output, in order;
  ``…`` matches anything, and any job id matches any other. Its exit code must be 0, unless ``echo $?`` follows.

Setup code that a page should not display goes in a comment ``<!-- code: python``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from sybil import Document, Example, Sybil
from sybil.evaluators.python import PythonEvaluator
from sybil.parsers.markdown import CodeBlockParser

from .sandbox import ID, Sandbox

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "tests/README.md", *(ROOT / "docs").rglob("*.md")])

_FILE = re.compile(r"<!-- (file|change): (\S+) -->\n\s*$")
_python = PythonEvaluator()


def parse_page(page: Path, sandbox: Sandbox) -> Document:
    """Parse the page, and bind its examples to the sandbox."""

    def run_python(example: Example) -> None:
        name = _FILE.search(example.document.text[: example.region.start])
        if name is None:
            _python(example)
        elif name[1] == "change":
            sandbox.change(name[2], example.parsed)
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
    rest = _normalize(output)
    for fragment in filter(None, (part.strip() for part in _normalize(expected).split("…"))):
        _, found, rest = rest.partition(fragment)
        assert found, f"$ {command}\ndoes not say {fragment!r} (from there on), but\n{output}"


def _normalize(text: str) -> str:
    return " ".join(ID.sub("ID", text).split())
