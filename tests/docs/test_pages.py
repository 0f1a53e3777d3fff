"""Runs every example in the documentation, and checks its links and paths."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from .pages import PAGES, ROOT, parse_page
from .sandbox import open_sandbox

DIRECTIVES = {"{toctree}", "{eval-rst}", "{literalinclude}", "{include}"}
LANGUAGES = {"python", "console", "bash", "text", "ini", "sql", "dockerfile", "yaml", *DIRECTIVES}

# Base folders of the relative paths in CONTRIBUTING.md and tests/README.md.
BASE_FOLDERS = (ROOT, ROOT / "flask_jobs", ROOT / "flask_jobs/cli", ROOT / "flask_jobs/operations", ROOT / "benchmarks")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_examples_run(page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with open_sandbox(tmp_path, monkeypatch) as sandbox:
        for example in parse_page(page, sandbox).examples():
            example.evaluate()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_code_blocks_use_a_known_language(page: Path) -> None:
    kinds = re.findall(r"^\s*(?:`{3,}|~{3,})([^\s`]+)", page.read_text("utf-8"), re.MULTILINE)

    assert set(kinds) <= LANGUAGES


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_relative_links_resolve(page: Path) -> None:
    targets = re.findall(r"\]\((?!https?://|#)([^)#\s]+)", page.read_text("utf-8"))

    assert [target for target in targets if not (page.parent / target).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_no_page_installs_the_package_by_its_pypi_name(page: Path) -> None:
    by_name = r"pip install[^\n]*(?<![/\w])flask[-_]jobs\b"  # a repository URL is allowed

    assert not re.search(by_name, page.read_text("utf-8"))


def test_paths_in_the_contributor_guides_exist() -> None:
    text = "".join((ROOT / page).read_text("utf-8") for page in ("CONTRIBUTING.md", "tests/README.md"))
    paths = re.findall(r"`((?:[\w.]+/)*(?:\w+\.py|\w+/))`", text)

    assert len(paths) > 50
    assert [path for path in paths if not any((folder / path).exists() for folder in BASE_FOLDERS)] == []
