"""Pyright agrees with mypy on `tests/typing/options.py`."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

TYPING = Path(__file__).parents[1] / "typing"


@pytest.mark.ci
def test_pyright_reports_exactly_the_lines_marked_as_wrong(tmp_path: Path) -> None:
    source = (TYPING / "options.py").read_text()
    (tmp_path / "options.py").write_text(source)
    config = {"typeCheckingMode": "standard", "enableTypeIgnoreComments": False, "extraPaths": [str(TYPING.parents[1])]}
    (tmp_path / "pyrightconfig.json").write_text(json.dumps(config))
    command = [sys.executable, "-m", "basedpyright", "--pythonpath", sys.executable, "--outputjson"]

    report = json.loads(subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).stdout)

    reported = {each["range"]["start"]["line"] for each in report["generalDiagnostics"] if each["severity"] == "error"}
    assert reported == {number for number, line in enumerate(source.splitlines()) if "# type: ignore" in line}
