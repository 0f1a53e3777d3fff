"""The visible examples use the library as its type annotations require."""

import re
import subprocess
import sys

import pytest

from .pages import PAGES, ROOT

# Examples use names that hidden blocks and other files define, and some of them show two versions of one thing.
IGNORED = ["name-defined", "no-redef", "used-before-def", "import-not-found", "import-untyped"]


def read_examples(page):
    return "\n".join(re.findall(r"^```python\n(.*?)^```", page.read_text("utf-8"), re.DOTALL | re.MULTILINE))


@pytest.mark.ci
@pytest.mark.timeout(600)
def test_the_examples_pass_a_type_checker(tmp_path):
    shop = read_examples(ROOT / "docs/example-app.md") + "order = Order()\n"
    for page in PAGES:
        examples, name = read_examples(page), re.sub(r"\W", "_", str(page.relative_to(ROOT)))
        has_own_app = "db = SQLAlchemy(" in examples
        (tmp_path / f"{name}.py").write_text(examples if has_own_app else shop + examples, "utf-8")
    options = ["--config-file=", "--check-untyped-defs", "--follow-imports=silent", f"--cache-dir={tmp_path / 'cache'}"]
    options += [f"--disable-error-code={code}" for code in IGNORED]

    result = subprocess.run(
        [sys.executable, "-m", "mypy", *options, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert result.returncode == 0, result.stdout + result.stderr
