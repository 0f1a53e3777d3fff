from __future__ import annotations

import sqlite3
import subprocess
import sys
from typing import Any

import pytest

from flask_jobs.cli import jobs_cli


def tables(shop: Any) -> set[str]:
    with sqlite3.connect(shop.folder / "shop.sqlite") as connection:
        rows = connection.execute("SELECT name FROM sqlite_master WHERE name LIKE 'flask_jobs%'").fetchall()
    connection.close()
    return {name for (name,) in rows}


def test_init_db_creates_the_tables_and_is_idempotent(shop: Any) -> None:
    first, again = shop.invoke("init-db"), shop.invoke("init-db")

    assert (first.exit_code, again.exit_code) == (0, 0)
    assert first.stdout == again.stdout == "The tables of connection database are ready.\n"
    assert {"flask_jobs", "flask_jobs_failed"} <= tables(shop)


def test_init_db_json_reports_ready(shop: Any) -> None:
    assert shop.json("init-db") == {
        "connection": "database",
        "driver": "database",
        "ready": True,
        "store": f"sqlite:///{shop.folder}/shop.sqlite",
    }


def test_init_db_does_nothing_for_a_driver_without_tables(shop: Any) -> None:
    shop.config["JOBS_DEFAULT"] = "sync"

    result = shop.invoke("init-db")

    assert (result.exit_code, result.stdout) == (0, "Connection sync (driver sync) needs no tables.\n")
    assert shop.json("init-db") == {"connection": "sync", "driver": "sync", "ready": True, "store": "the driver sync"}
    assert shop.invoke("init-db", "--sql").stdout.strip() == ""


def test_init_db_sql_prints_the_schema_without_applying_it(shop: Any) -> None:
    statements = shop.invoke("init-db", "--sql").stdout

    assert tables(shop) == set()
    with sqlite3.connect(shop.folder / "shop.sqlite") as connection:
        connection.executescript(statements)
    connection.close()
    assert shop.json("status")["failed"] == 0
    assert shop.json("init-db", "--sql")["sql"].rstrip() == statements.rstrip()


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_commands_work_with_an_app_factory_given_by_import_name(shop: Any) -> None:
    command = [part.replace("/shop.py:", "/shop:") for part in shop.command("status")]
    folder, _, _ = next(part for part in command if part.endswith(":create_app")).rpartition("/")
    command = ["shop:create_app" if part.endswith(":create_app") else part for part in command]

    result = subprocess.run(
        command, env={**shop.subprocess_env, "PYTHONPATH": folder}, cwd=shop.folder, capture_output=True, text=True
    )

    assert (result.returncode, result.stderr) == (0, "")


def test_every_command_has_help(shop: Any) -> None:
    for name in jobs_cli.commands:
        result = shop.invoke(name, "--help")

        assert result.exit_code == 0
        if name != "dashboard":  # its pages have their own connection selector and JSON output
            assert "--connection" in result.stdout
            assert "--json" in result.stdout


def test_importing_the_library_does_not_import_the_cli() -> None:
    code = "import sys; from flask_jobs import Jobs; print({'rich', 'flask_jobs.cli'} & set(sys.modules))"

    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)

    assert result.stdout == "set()\n"


def test_unreachable_store_prints_an_error_without_a_traceback(shop: Any) -> None:
    missing = f"sqlite:///{shop.folder}/missing/jobs.sqlite"
    shop.config["JOBS_CONNECTIONS"] = {"database": {"url": missing}}

    result = shop.invoke("status")

    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.startswith("Error: ")
    assert result.exception is None or isinstance(result.exception, SystemExit)


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_missing_client_package_prints_an_error_without_a_traceback(shop: Any) -> None:
    (shop.folder / "psycopg.py").write_text('raise ModuleNotFoundError("No module named psycopg", name="psycopg")')
    shop.environment["PYTHONPATH"] = str(shop.folder)
    shop.config["SQLALCHEMY_DATABASE_URI"] = "postgresql+psycopg://x@127.0.0.1/x"

    result = shop.flask("status")

    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr == (
        'Error: The app needs the package psycopg, which is not installed: pip install "psycopg[binary]>=3.1"\n'
    )
