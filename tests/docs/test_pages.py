"""Runs every example in the documentation, and checks its links and paths."""

from __future__ import annotations

import re
from contextvars import Context
from pathlib import Path

import pytest
from flask import Flask

from .pages import PAGES, ROOT, anchors, parse_page, prose, python_blocks
from .sandbox import close_app, open_sandbox

LANGUAGES = {"python", "console", "bash", "text", "ini", "sql", "dockerfile", "yaml"}

API_PAGES = {"api.md", "writing-a-driver.md"}

HIDDEN_NAMES = {"order", "outbox", "folder"}

GUIDES = [page for page in PAGES if page.parent.name == "guides" and python_blocks(page)]

each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))

# Base folders of the relative paths in the contributor guides.
BASE_FOLDERS = (ROOT, ROOT / "flask_jobs", ROOT / "flask_jobs/cli", ROOT / "flask_jobs/operations", ROOT / "benchmarks")


def as_case(page: Path):
    starts_processes = re.search(r"(?m)^\$ (pytest|flask --app)", page.read_text("utf-8"))
    return pytest.param(page, id=str(page.relative_to(ROOT)), marks=[pytest.mark.ci] if starts_processes else [])


@pytest.mark.parametrize("page", [as_case(page) for page in PAGES])
def test_examples_run(page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with open_sandbox(tmp_path, monkeypatch) as sandbox:
        for example in parse_page(page, sandbox).examples():
            example.evaluate()


@each_page
def test_code_blocks_use_a_known_language(page: Path) -> None:
    kinds = re.findall(r"^\s*(?:`{3,}|~{3,})([^\s`]+)", page.read_text("utf-8"), re.MULTILINE)

    assert set(kinds) <= ({"{eval-rst}"} if page.name in API_PAGES else set()) | LANGUAGES


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_first_example_of_a_guide_can_be_pasted_into_the_shop(page, tmp_path, monkeypatch) -> None:
    with open_sandbox(tmp_path, monkeypatch) as sandbox:
        names = {name: sandbox.names[name] for name in sandbox.names.keys() - HIDDEN_NAMES}
        example = compile(python_blocks(page)[0], page.name, "exec", dont_inherit=True)
        Context().run(exec, example, names)  # at module level, where there is no app context
        for value in names.values():
            if isinstance(value, Flask):
                close_app(value)


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: str(page.relative_to(ROOT)))
def test_a_guide_that_uses_the_shop_links_to_it(page: Path) -> None:
    code = "".join(python_blocks(page))
    uses_shop = re.search(r"\b(Order|order|mail\.send)\b", code) and "db = SQLAlchemy(" not in code

    assert not uses_shop or "example-app.md#the-app-in-the-examples" in prose(page)


@each_page
def test_examples_are_application_code(page: Path) -> None:
    blocks = [block for block in python_blocks(page) if page.name != "testing.md" and "def test_" not in block]

    assert [block for block in blocks if re.search(r"^ *assert |\.assert_|\boutbox\b", block, re.MULTILINE)] == []
    assert re.findall(r"(?<![\w.])(?<!def )(?:send|sent|render)[(.,)]", "".join(python_blocks(page))) == []


@pytest.mark.parametrize("page", sorted({*PAGES, *ROOT.glob("*.md")}), ids=lambda page: str(page.relative_to(ROOT)))
def test_links_resolve_in_the_repository(page: Path) -> None:
    """`make docs` checks the same links as Sphinx renders them."""
    links = re.findall(r"\]\((?!https?://)([^)#\s]*)#?([^)\s]*)\)", prose(page))
    targets = [(page.parent / path if path else page, anchor) for path, anchor in links]

    assert [str(path) for path, _ in targets if not path.exists()] == []
    assert [f"{path.name}#{anchor}" for path, anchor in targets if anchor and anchor not in anchors(path)] == []
    assert re.findall(r"^\([\w-]+\)=$|\{\w+\}`", prose(page), re.MULTILINE) == []  # these show as text


@each_page
def test_no_page_installs_the_package_by_its_pypi_name(page: Path) -> None:
    by_name = r"pip install[^\n]*(?<![/\w])flask[-_]jobs\b"  # a repository URL is allowed

    assert not re.search(by_name, page.read_text("utf-8"))


def test_paths_in_the_contributor_guides_exist() -> None:
    text = "".join(
        (ROOT / page).read_text("utf-8") for page in ("ARCHITECTURE.md", "CONTRIBUTING.md", "tests/README.md")
    )
    paths = re.findall(r"`((?:[\w.]+/)*(?:\w+\.py|\w+/))`", text)

    assert len(paths) > 50
    assert [path for path in paths if not any((folder / path).exists() for folder in BASE_FOLDERS)] == []
