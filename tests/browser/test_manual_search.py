"""The search of the built manual leads to the section that answers a question."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlencode

import pytest
from flask import Flask
from playwright.sync_api import Page, expect

from tests.support.browsers import served

DOCS = Path(__file__).parents[2] / "docs"
BUILT = DOCS / "_build/html"

ANSWERS = {
    "429": "guides/calling-apis.html#handling-429-and-retry-after",
    "async": "guides/jobs.html#async-jobs",
    "progress bar": "guides/calling-apis.html#a-progress-bar",
    "cancel button": "guides/calling-apis.html#a-cancel-button",
    "database restart": "guides/store-outages.html#database-restarts",
    "silence a warning": "reference/warnings.html#how-to-silence-a-warning",
    "fair": "guides/multi-tenant.html#fairness",
    "multi-tenant": "guides/multi-tenant.html",
    "webhook": "guides/multi-tenant.html#webhooks",
    "staging": "guides/deploying.html#staging",
    "celery": "coming-from-celery-and-rq.html",
    "eager": "coming-from-celery-and-rq.html#eager-mode",
}


def read_first_results(page: Page) -> list[str | None]:
    expect(page.locator("#search-results h2")).to_have_text("Search Results")
    page.wait_for_load_state("networkidle")  # each result fetches its excerpt
    return [link.get_attribute("href") for link in page.locator("ul.search > li > a").all()[:3]]


@pytest.mark.timeout(600)
def test_common_questions_are_answered_within_the_first_three_results(open_page, tmp_path: Path) -> None:
    if BUILT.exists():  # after `make docs`, Sphinx only parses the pages that have changed
        shutil.copytree(BUILT, tmp_path, dirs_exist_ok=True)
    subprocess.run([sys.executable, "-m", "sphinx", "--quiet", "--write-all", DOCS, tmp_path], check=True)
    site = Flask(__name__, static_folder=tmp_path, static_url_path="")
    site.add_url_rule("/favicon.ico", "favicon", lambda: ("", 204))  # a 404 would count as a page error

    with served(site) as address:
        results = {
            query: read_first_results(open_page(f"{address}/search.html?{urlencode({'q': query})}"))
            for query in ANSWERS
        }

    assert {query: links for query, links in results.items() if ANSWERS[query] not in links} == {}
    assert results["celery"][0] == ANSWERS["celery"]
