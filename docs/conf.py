"""How the documentation is built: `make docs`."""

from __future__ import annotations

import re
from importlib.metadata import version as version_of
from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx

project = "flask_jobs"
author = "the flask_jobs contributors"
release = version = version_of("flask_jobs")

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
]
exclude_patterns = ["_build"]
default_role = "code"  # docstrings write `names` in single backticks

smartquotes = False  # it would make dashes of option names

autodoc_default_options = {"members": True}
autodoc_member_order = "bysource"
autodoc_typehints = "signature"
autodoc_preserve_defaults = True
myst_enable_extensions = ["deflist"]
myst_heading_anchors = 4

html_theme = "furo"
html_title = "flask_jobs"
html_search_scorer = str(Path(__file__).with_name("search_scorer.js"))
pygments_style = "default"


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Build the sidebar from the index's lists of links, which also work where the Markdown is read directly."""
    if page == "index":
        for caption, links in re.findall(r"^## (.+)\n\n((?:- .+\n)+)", source[0], re.MULTILINE):
            pages = "\n".join(re.findall(r"^- \[.+?\]\((.+?)\.md\)", links, re.MULTILINE))
            source[0] += f"\n```{{toctree}}\n:caption: {caption}\n:hidden:\n\n{pages}\n```\n"


def embed_benchmark_results(app: Sphinx, page: str, source: list[str]) -> None:
    """Show the results on the performance page, because Sphinx cannot link to a page outside this folder."""
    link = r"\]\((?:\.\./)+benchmarks/RESULTS\.md(#[\w-]+)?\)"
    source[0] = re.sub(link, lambda found: f"](/guides/performance.md{found[1] or '#shop-workload'})", source[0])
    if page == "guides/performance":
        results = "```{include} ../../benchmarks/RESULTS.md\n:start-line: 1\n:heading-offset: 1\n```"
        source[0] = source[0].replace("\n## Running the benchmarks", f"\n{results}\n\n## Running the benchmarks")


def index_numbers_in_headings(app: Sphinx, document: nodes.document) -> None:
    """Make a number in a heading, such as an HTTP status, searchable. Sphinx's full-text search ignores numbers."""
    for section in document.findall(nodes.section):
        for number in re.findall(r"\b\d{3,}\b", section[0].astext()):
            section.append(addnodes.index(entries=[("single", number, section["ids"][0], "main", None)]))


def setup(app: Sphinx) -> None:
    """Register the hooks above."""
    app.connect("source-read", add_navigation)
    app.connect("source-read", embed_benchmark_results)
    app.connect("doctree-read", index_numbers_in_headings)
