"""No module of the package depends on itself, not even through a lazy or type-only import."""

from graphlib import TopologicalSorter

import grimp


def test_the_package_has_no_import_cycle():
    graph = grimp.build_graph("flask_jobs", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    assert "flask_jobs.sessions.commit_queue" in TopologicalSorter(imports).static_order()  # raises CycleError
