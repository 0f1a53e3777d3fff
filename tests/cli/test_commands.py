from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from flask_jobs.cli import jobs_cli

SCRIPT = """
import sys
import click
from flask_jobs.cli import jobs_cli

assert "flask_jobs.cli.failed" not in sys.modules
jobs_cli.add_command(click.Command("retry", help="The app's own."))
del jobs_cli.commands["flush"]
print(jobs_cli.commands["forget"].name, jobs_cli.commands["retry"].help, "flush" in jobs_cli.commands)
print("flask_jobs.cli.failed" in sys.modules, "flask_jobs.cli.dashboard" in sys.modules)
"""


@pytest.mark.ci
def test_commands_are_imported_lazily_and_app_overrides_are_kept() -> None:
    run = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True)

    assert run.stdout.splitlines() == ["forget The app's own. False", "True False"]


def command_paths(group: click.Group) -> Iterator[list[str]]:
    """Yield the path of each command in the group and its subgroups."""
    for name, command in group.commands.items():
        yield [name]
        if isinstance(command, click.Group):
            yield from ([name, *words] for words in command_paths(command))


def test_help_works_without_an_app_for_every_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    runner = CliRunner()

    for words in command_paths(jobs_cli):
        result = runner.invoke(jobs_cli, [*words, "--help"])

        assert (result.exit_code, result.output.split("\n")[0].split()[:1]) == (0, ["Usage:"]), words


def test_help_groups_all_commands_by_purpose_with_work_first() -> None:
    output = CliRunner().invoke(jobs_cli, ["--help"]).output

    listed = re.findall(r"^  ([a-z-]+)  ", output.partition("Running jobs:")[2], re.MULTILINE)
    assert (listed[0], sorted(listed)) == ("work", sorted(jobs_cli.commands))
    assert "Other commands" not in output


@pytest.mark.parametrize(("command", "others"), [("work", ["--help"]), ("serve", ["--debug", "--help"])])
def test_help_groups_the_options_of_workers_by_purpose(command: str, others: list[str]) -> None:
    output = CliRunner().invoke(jobs_cli, [command, "--help"]).output

    sections = re.findall(r"^(\w[\w ]+):\n((?:  .+\n)+)", output, re.MULTILINE)
    flags = {title: re.findall(r"^  (?:-\w, )?(--[a-z-]+)", text, re.MULTILINE) for title, text in sections}
    assert flags["Defaults for jobs"] == ["--tries", "--timeout", "--backoff"]
    assert flags["Other options"] == others
    assert max(map(len, flags.values())) <= 6


def test_help_cuts_no_summary_and_prints_no_range() -> None:
    for words in ([], *command_paths(jobs_cli)):
        output = CliRunner().invoke(jobs_cli, [*words, "--help"], terminal_width=78).output

        assert not re.search(r"[a-z,]\.\.\.$|<=x|x>=| RANGE", output, re.MULTILINE), words
