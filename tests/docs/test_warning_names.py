"""Every warning about a mistake in the app has a name, a row in the reference, and can be silenced."""

import ast
import re

import pytest
from flask import Flask

from flask_jobs import Jobs
from flask_jobs._internal.app_warnings import NAMES
from flask_jobs.operations.checks.catalog import WARNINGS
from flask_jobs.records.writer import WARNING_NAMES

from .pages import ROOT

UNNAMED = {
    "_internal/app_warnings.py": 2,
    "_internal/outage.py": 3,
    "_internal/threads.py": 1,
    "cli/check.py": 1,
    "cli/log_output.py": 2,
    "cli/pools.py": 1,
    "cli/queue_option.py": 1,
    "cli/serve.py": 1,
    "cli/work.py": 1,
    "dashboard/blueprint.py": 1,
    "dispatch/missing_commit.py": 1,
    "drivers/brokers/sqs.py": 1,
    "drivers/brokers/sqs_client.py": 1,
    "drivers/database/rows.py": 1,
    "drivers/database/schema_checks.py": 1,
    "drivers/database/servers/sqlite.py": 1,
    "drivers/maintenance.py": 1,
    "events.py": 6,
    "execution/executor.py": 1,
    "execution/failed_hooks.py": 1,
    "execution/attempt.py": 1,
    "middleware_services.py": 1,
    "operations/circuits.py": 1,
    "operations/jobs/queries.py": 1,
    "operations/notes/audit_log.py": 1,
    "records/batches.py": 1,
    "records/endings.py": 1,
    "scheduling/scheduler.py": 3,
    "supervisor/recorder.py": 1,
    "supervisor/remote_control.py": 1,
    "supervisor/slots.py": 2,
    "supervisor/spawn/fork_server.py": 1,
    "supervisor/supervisor.py": 1,
    "supervisor/webhook.py": 2,
    "supervisor/worker_process.py": 1,
    "worker/process.py": 1,
    "worker/query_cancellation.py": 1,
    "worker/wildcard.py": 1,
    "worker/worker.py": 3,
}
"""How often each module warns without `warn()`: of an event such as an outage, or to output a named warning."""


@pytest.fixture(scope="module")
def sources() -> dict[str, str]:
    package = ROOT / "flask_jobs"
    return {path.relative_to(package).as_posix(): path.read_text("utf-8") for path in package.rglob("*.py")}


def test_no_warning_lacks_a_name(sources: dict[str, str]) -> None:
    pattern = re.compile(r'logging\.WARNING|\.warning\(|warnings\.warn|"Warning:')
    found = [path for path, text in sources.items() if len(pattern.findall(text)) > UNNAMED.get(path, 0)]

    assert not found, "Report a mistake in the app with app_warnings.warn(). Add any other warning to UNNAMED."


def list_texts(node: ast.AST) -> list[str]:
    return [each.value for each in ast.walk(node) if isinstance(each, ast.Constant) and isinstance(each.value, str)]


def test_the_names_in_use_are_the_declared_ones(sources: dict[str, str]) -> None:
    used: set[str] = set()
    for node in (node for text in sources.values() if "warn(" in text for node in ast.walk(ast.parse(text))):
        match node:
            case ast.Call(func=ast.Name("warn"), args=[_, name, *_]):
                used.update(list_texts(name))
            case ast.Call(func=ast.Attribute(attr="warn"), args=[kind, *_]):
                used.update(WARNING_NAMES.get(text, text) for text in list_texts(kind))

    assert used == set(NAMES)


def test_the_reference_has_one_row_for_each_name() -> None:
    text = (ROOT / "docs/reference/warnings.md").read_text("utf-8")

    assert re.findall(r"^\| `([a-z-]+)` \|", text, re.MULTILINE) == sorted({*NAMES, *WARNINGS})


@pytest.mark.parametrize("silenced", ["", "minutes"])
def test_a_warning_about_another_setting_can_be_silenced(silenced: str, caplog: pytest.LogCaptureFixture) -> None:
    app = Flask("shop")
    app.config.update(JOBS_LATE_AFTER="1M", JOBS_SILENCED_CHECKS=silenced)

    Jobs(app)

    assert ("[minutes]" in caplog.text) == (not silenced)
