"""The documentation covers every setting, option, signal, command, error and public name."""

from __future__ import annotations

import inspect
import re

import pytest
from blinker import NamedSignal

import flask_jobs
from flask_jobs import config, driver, errors, events
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import operator_capabilities
from flask_jobs.drivers import BUILT_IN
from flask_jobs.operations.findings import KINDS
from flask_jobs.registry.registry import OPTIONS
from flask_jobs.testing import FakeQueue, Result, contract

from .pages import ROOT

DOCS = ROOT / "docs"


def documented_names(page: str) -> set[str]:
    """Return the names that appear in the page's inline code."""
    code = re.findall(r"`([^`\n]+)`", (DOCS / page).read_text("utf-8"))
    return {name for part in code for name in re.findall(r"\w+", part)}


def public(cls: type) -> set[str]:
    return {name for name in vars(cls) if not name.startswith("_")}


def test_every_setting_is_documented() -> None:
    own = {key for factory in BUILT_IN.values() for key in factory.keys}

    assert {*config.KEYS, *config.COMMON, *own} <= documented_names("reference/configuration.md")


def test_every_job_option_is_documented() -> None:
    assert set(OPTIONS) <= documented_names("reference/jobs.md")


def test_every_signal_is_documented() -> None:
    signals = {name for name, value in vars(events).items() if isinstance(value, NamedSignal)}

    assert signals <= documented_names("reference/signals.md")
    assert signals


def test_every_command_and_option_is_documented() -> None:
    text = (DOCS / "reference/cli.md").read_text("utf-8")
    described = {*re.findall(r"`([a-z-]+)(?= |`)", text), *re.findall(r"--[a-z-]+", text)}
    options = {
        option for command in jobs_cli.commands.values() for parameter in command.params for option in parameter.opts
    }

    assert {*jobs_cli.commands, *(option for option in options if option.startswith("--"))} <= described


def test_every_error_is_documented() -> None:
    own = {name for name, cls in inspect.getmembers(errors, inspect.isclass) if issubclass(cls, errors.JobsError)}

    assert own - {"JobsError"} <= documented_names("reference/errors.md")


@pytest.mark.parametrize("cls", [FakeQueue, Result])
def test_every_assertion_is_documented(cls: type) -> None:
    assert public(cls) - {"installed", "name"} <= documented_names("reference/jobs.md")


def test_every_driver_method_and_capability_is_documented() -> None:
    classes = {**vars(driver), **vars(operator_capabilities)}
    capabilities = {name for name, cls in classes.items() if inspect.isclass(cls) and issubclass(cls, driver.Driver)}

    described = documented_names("writing-a-driver.md")

    methods = {name for name in public(driver.Driver) if inspect.isfunction(getattr(driver.Driver, name))}
    assert methods | capabilities | {name for name in contract.__all__ if name != "Contract"} <= described


def test_every_public_name_is_documented() -> None:
    everything = set().union(*(documented_names(str(page.relative_to(DOCS))) for page in DOCS.rglob("*.md")))
    in_blocks = set(re.findall(r"\w+", (DOCS / "reference/api.md").read_text("utf-8")))

    assert set(flask_jobs.__all__) <= everything | in_blocks


def first_cells(page: str, heading: str) -> list[str]:
    """Return the first cell of each table row in this section."""
    section = (DOCS / page).read_text("utf-8").split(f"# {heading}\n")[1]
    return re.findall(r"^\| (`.+?`) \|", section if heading == "API" else section.split("\n#")[0], re.MULTILINE)


def test_the_tables_list_exactly_the_findings_and_the_options_of_work_and_dispatch() -> None:
    work_options = {max(parameter.opts, key=len) for parameter in jobs_cli.commands["work"].params}
    _, _, *dispatch_options = inspect.signature(flask_jobs.Jobs.dispatch).parameters

    assert {cell.strip("`") for cell in first_cells("reference/cli.md", "Findings")} == set(KINDS)
    assert {re.match(r"`([a-z-]+)", cell)[1] for cell in first_cells("reference/cli.md", "work")} == work_options
    assert {cell.strip("`") for cell in first_cells("reference/jobs.md", "Dispatch options")} == set(dispatch_options)


def test_the_api_page_has_the_signature_of_every_method_of_the_extension() -> None:
    calls = {re.match(r"`(\w+)", cell)[1]: cell for cell in first_cells("reference/api.md", "API")}
    for name, method in inspect.getmembers(flask_jobs.Jobs, inspect.isfunction):
        if not name.startswith("_"):
            shown, parameters = re.findall(r"\w+", calls[name])[1:], list(inspect.signature(method).parameters)[1:]

            assert shown == (parameters[: len(shown)] if "…" in calls[name] else parameters), name
