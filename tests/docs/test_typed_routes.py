from .pages import ROOT


def test_the_results_guide_shows_the_type_checked_routes() -> None:
    source = (ROOT / "tests/typing/routes.py").read_text("utf-8")
    routes = source[source.index("@jobs.task") :]

    assert routes in (ROOT / "docs/guides/results.md").read_text("utf-8")
    assert len(routes.splitlines()) <= 20
