"""Flask's CLI, pytest and Alembic load the entry points even in projects that do not use the library."""

import subprocess
import sys
from importlib.metadata import entry_points
from types import ModuleType

import pytest

import flask_jobs

LOAD_ENTRY_POINTS = """
import sys
from importlib.metadata import distribution
import flask.cli, pytest

before = set(sys.modules)
for entry_point in distribution("flask_jobs").entry_points:
    entry_point.load()
print(*(name for name in sys.modules.keys() - before if name.partition(".")[0] not in sys.stdlib_module_names))
"""


def run(code):
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout


def test_loading_the_entry_points_imports_neither_the_library_nor_its_dependencies():
    modules = (
        "cli",
        "cli.app_commands",
        "cli.commands",
        "cli.group",
        "migrations",
        "pytest_plugin",
        "supervisor",
        "supervisor.spawn",
        "supervisor.spawn.command",
    )

    assert set(run(LOAD_ENTRY_POINTS).split()) <= {"flask_jobs", *(f"flask_jobs.{name}" for name in modules)}


def test_the_alembic_plugin_is_both_a_module_and_an_iterable_of_modules():
    plugin = entry_points(group="alembic.plugins")["alembic.autogenerate.flask_jobs"].load()

    assert isinstance(plugin, ModuleType)
    assert list(plugin) == [plugin]


def test_public_names_and_submodules_are_imported_on_first_access():
    code = "import flask_jobs; error = flask_jobs.errors.JobsError; from flask_jobs import *; print(error is JobsError)"

    assert run(code) == "True\n"


def test_an_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match="has no attribute 'Jbos'"):
        _ = flask_jobs.Jbos
