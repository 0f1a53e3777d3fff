"""How the documentation is built: `make docs`."""

from __future__ import annotations

import re
from importlib.metadata import version as version_of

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

autodoc_member_order = "bysource"
autodoc_typehints = "signature"
autodoc_preserve_defaults = True
myst_enable_extensions = ["deflist"]
myst_heading_anchors = 4

html_theme = "furo"
html_title = "flask_jobs"
pygments_style = "default"


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Build the sidebar from the index's lists of links, which also work where the Markdown is read directly."""
    if page == "index":
        for caption, links in re.findall(r"^## (.+)\n\n((?:- .+\n)+)", source[0], re.MULTILINE):
            pages = "\n".join(re.findall(r"^- \[.+?\]\((.+?)\.md\)", links, re.MULTILINE))
            source[0] += f"\n```{{toctree}}\n:caption: {caption}\n:hidden:\n\n{pages}\n```\n"


def setup(app: Sphinx) -> None:
    """Register the hook above."""
    app.connect("source-read", add_navigation)
