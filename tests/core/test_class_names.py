from __future__ import annotations

import ast
from collections import defaultdict
from pathlib import Path

import pytest

import flask_jobs

ROOT = Path(flask_jobs.__file__).parent


def public_classes() -> dict[str, list[Path]]:
    """The files that define each public class of the library."""
    found = defaultdict(list)
    for path in sorted(ROOT.rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                found[node.name].append(path.relative_to(ROOT))
    return found


def are_parallel(paths: list[Path]) -> bool:
    """Whether each file belongs to a different driver."""
    stores = {path.parts[1] for path in paths if path.parts[0] == "drivers" and len(path.parts) > 2}
    return len(stores) == len(paths)


@pytest.mark.ci
def test_public_class_names_are_unique_except_across_drivers() -> None:
    repeated = {name: paths for name, paths in public_classes().items() if len(paths) > 1 and not are_parallel(paths)}

    assert repeated == {}
