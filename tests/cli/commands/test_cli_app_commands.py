"""An application's own `jobs` command keeps working beside the library's."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result
from flask import Blueprint, Flask, current_app
from flask.cli import FlaskGroup

from flask_jobs import Jobs


@pytest.fixture
def app() -> Flask:
    app = Flask("shop")
    app.config["JOBS_DEFAULT"] = "sync"
    return app


def run(app: Flask, *arguments: str) -> Result:
    return CliRunner().invoke(FlaskGroup(create_app=lambda: app), arguments)


def add_subcommand(group: click.Group, name: str = "run-worker") -> None:
    @group.command(name)
    @click.option("--burst", is_flag=True)
    def command(burst: bool) -> None:
        click.echo(f"{name} of {current_app.name}, burst: {burst}")


def add_group(app: Flask, name: str = "run-worker") -> None:
    add_subcommand(app.cli.group("jobs")(lambda: None), name)


def add_blueprint(app: Flask, name: str = "jobs", **options: str) -> None:
    blueprint = Blueprint(name, __name__, **options)
    add_subcommand(blueprint.cli)
    app.register_blueprint(blueprint)


@pytest.mark.parametrize("add", [add_group, add_blueprint, lambda app: add_blueprint(app, "tasks", cli_group="jobs")])
def test_app_and_library_commands_both_run_and_are_listed(app: Flask, add: Callable[[Flask], None]) -> None:
    add(app)
    expected = "run-worker of shop, burst: True\n"
    assert run(app, "jobs", "run-worker", "--burst").output == expected
    Jobs(app)

    assert run(app, "jobs", "run-worker", "--burst").output == expected
    assert app.test_cli_runner().invoke(args="jobs run-worker --burst").output == expected
    assert "needs no tables" in run(app, "jobs", "init-db").output
    assert "needs no worker" in run(app, "jobs", "work").output
    for arguments in (["jobs"], ["jobs", "--help"]):
        assert {"run-worker", "init-db"} <= {*run(app, *arguments).output.split()}


def test_the_options_and_callback_of_the_apps_group_apply(app: Flask) -> None:
    @app.cli.group("jobs", invoke_without_command=True)
    @click.option("--region", default="us")
    def group(region: str) -> None:
        click.echo(region)

    add_subcommand(group)

    assert run(app, "jobs", "--region", "eu", "run-worker").output == "eu\nrun-worker of shop, burst: False\n"
    assert run(app, "jobs").output == "us\n"
    assert "--region" in run(app, "jobs", "--help").output


def test_an_app_command_named_jobs_keeps_working(app: Flask) -> None:
    Jobs(app)
    app.cli.command("jobs")(click.option("--limit")(lambda limit: click.echo(f"limit {limit}")))

    assert run(app, "jobs").output == "limit None\n"
    assert run(app, "jobs", "--limit", "3").output == "limit 3\n"
    assert "needs no tables" in run(app, "jobs", "init-db").output


def test_an_app_command_named_jobs_keeps_its_arguments(app: Flask) -> None:
    app.cli.command("jobs")(click.argument("action")(lambda action: click.echo(action)))

    assert [run(app, "jobs", action).output for action in ("list", "work")] == ["list\n", "work\n"]


@pytest.mark.parametrize("name", ["status", "work"])
def test_app_command_wins_a_name_conflict(app: Flask, name: str) -> None:
    add_group(app, name)

    assert run(app, "jobs", name).output == f"{name} of shop, burst: False\n"
    assert run(app, "jobs", name, "--burst").output == f"{name} of shop, burst: True\n"
    assert "--burst" in run(app, "jobs", name, "--help").output


def test_a_jobs_group_in_a_custom_script_keeps_working(app: Flask) -> None:
    Jobs(app)
    script = FlaskGroup(create_app=lambda: app)
    add_subcommand(script.group("jobs")(lambda: None))

    assert CliRunner().invoke(script, "jobs run-worker").output == "run-worker of shop, burst: False\n"
    assert "needs no tables" in CliRunner().invoke(script, "jobs init-db").output
    assert {"run-worker", "init-db"} <= {*CliRunner().invoke(script, "jobs --help").output.split()}


@pytest.mark.parametrize("name", ["status", "work"])
def test_a_broken_app_is_loaded_once_and_does_not_prevent_help(name: str) -> None:
    errors = [LookupError("second"), LookupError("first")]

    def create_app() -> Flask:
        raise errors.pop()

    assert str(CliRunner().invoke(FlaskGroup(create_app=create_app), ["jobs", name]).exception) == "first"
    assert CliRunner().invoke(FlaskGroup(create_app=create_app), ["jobs", name, "--help"]).exit_code == 0


APP = """
from flask import Flask
from flask_jobs import Jobs
from flask_jobs.cli import jobs_cli

app = Flask(__name__)
app.config["SECRET_KEY"] = "key"
Jobs(app)
app.cli.group("jobs")(lambda: None).command("work")(lambda: print("old worker"))
app.cli.add_command(jobs_cli, "queue")
"""


@pytest.mark.ci
def test_the_flask_command_starts_both_legacy_and_flask_jobs_workers(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(APP)

    old, new = (
        subprocess.run([sys.executable, "-m", "flask", *arguments], cwd=tmp_path, capture_output=True, text=True)
        for arguments in (["jobs", "work"], ["queue", "work", "--stop-when-empty"])
    )

    assert (old.returncode, old.stdout, old.stderr) == (0, "old worker\n", "")
    assert new.returncode == 0
    assert "worker-1 worker started" in new.stderr
