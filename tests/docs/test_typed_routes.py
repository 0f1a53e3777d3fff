from .pages import ROOT


def test_the_routes_in_the_results_guide_are_those_that_mypy_checks() -> None:
    source = (ROOT / "tests/typing/routes.py").read_text("utf-8")
    routes = source[source.index("@jobs.task") :]

    assert routes in (ROOT / "docs/guides/results.md").read_text("utf-8")
    assert len(routes.splitlines()) <= 15
