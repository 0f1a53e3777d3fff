"""Flask-Migrate and Alembic commands on real databases that contain the job tables."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
import sqlalchemy as sa

from flask_jobs.drivers.database import metadata
from tests.support.databases import POSTGRESQL, own_database, required_server

pytestmark = [pytest.mark.ci, pytest.mark.timeout(600)]  # commands run in subprocesses

PAGE = (Path(__file__).parents[3] / "docs" / "stores" / "schema.md").read_text("utf-8")

APP = """
from flask import Flask
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from flask_jobs import Jobs

db = SQLAlchemy(model_class=type("Base", (DeclarativeBase,), {}))
jobs = Jobs()
app = Flask(__name__)
app.config.from_prefixed_env()
db.init_app(app)
jobs.init_app(app)


@jobs.task("greet")
def greet(name: str) -> None:
    print(f"Hello, {name}!")


class Order(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    note: Mapped[str] = mapped_column(index=True)


"""


JOB_TABLES = {table.name for table in metadata.sorted_tables}
DISPATCH, WORK = "jobs dispatch greet --field name=Ada", "jobs work --stop-when-empty"

# The filter that the docs recommended before migrations ignored the job tables automatically.
MANUAL_FILTER = """
def include_object(object, name, type_, reflected, compare_to):
    table = name if type_ == "table" else getattr(getattr(object, "table", None), "name", "")
    return not (table or "").startswith("flask_jobs")


Migrate(app, db, include_object=include_object)
"""

MODELS = """
import sqlalchemy as sa

metadata = sa.MetaData()
sa.Table("order", metadata, sa.Column("id", sa.Integer, primary_key=True))
"""

COMMANDS = """
import sys
from flask.cli import FlaskGroup

for command in sys.argv[1:]:
    FlaskGroup(name="flask").main(["--app", "app", *command.split()], standalone_mode=False)
"""


def docs_snippet(pattern: str) -> str:
    """Return the matching snippet from the docs page."""
    found = re.search(pattern, PAGE, re.DOTALL)
    assert found is not None, pattern
    return found[0]


@contextmanager
def on_sqlite(folder: Path) -> Iterator[sa.URL]:
    yield sa.URL.create("sqlite", database=str(folder / "shop.sqlite"))


@contextmanager
def on_postgresql(folder: Path) -> Iterator[sa.URL]:
    with own_database(required_server(POSTGRESQL), f"flask_jobs_migrations_{os.getpid()}") as url:
        yield url


class Project:
    """An app directory in which to run `flask` commands."""

    def __init__(self, folder: Path, url: sa.URL) -> None:
        self.folder = folder
        self.url = url
        self.environment = {
            "FLASK_SECRET_KEY": "x",
            "FLASK_SQLALCHEMY_DATABASE_URI": url.render_as_string(hide_password=False),
        }

    def write(self, setup: str) -> None:
        (self.folder / "app.py").write_text(APP + setup, "utf-8")

    def flask(self, *commands: str) -> str:
        """Run the commands in order in one process, assert success, and return their output."""
        return self.run("-c", COMMANDS, *commands)

    def run(self, *arguments: str) -> str:
        """Run Python with these arguments, assert success, and return its output."""
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("FLASK_")}
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.folder,
            env=inherited | self.environment,
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def migration(self) -> str:
        """Return the source of the only generated migration."""
        (path,) = (self.folder / "migrations" / "versions").glob("*.py")
        return path.read_text("utf-8")

    def tables(self) -> set[str]:
        engine = sa.create_engine(self.url)
        names = set(sa.inspect(engine).get_table_names())
        engine.dispose()
        return names


@pytest.fixture(params=[on_sqlite, on_postgresql])
def project(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Project]:
    on: Callable[[Path], AbstractContextManager[sa.URL]] = request.param
    with on(tmp_path) as url:
        yield Project(tmp_path, url)


@pytest.mark.release
@pytest.mark.parametrize("setup", ["Migrate(app, db)\n", MANUAL_FILTER])
def test_migrations_preserve_job_tables_and_jobs(project: Project, setup: str) -> None:
    project.write(setup)

    output = project.flask("jobs init-db", DISPATCH, "db init", "db migrate", "db upgrade")

    assert "flask_jobs" not in project.migration()
    assert "Detected removed" not in output
    assert project.tables() == JOB_TABLES | {"order", "alembic_version"}
    assert "No new upgrade operations detected" in project.flask("jobs init-db", "db check", "db downgrade")
    assert project.tables() == JOB_TABLES | {"alembic_version"}
    assert "Hello, Ada!" in project.flask(WORK)


def test_multidb_migrations_preserve_jobs(tmp_path: Path) -> None:
    project = Project(tmp_path, sa.URL.create("sqlite", database=str(tmp_path / "shop.sqlite")))
    project.environment["FLASK_SQLALCHEMY_BINDS"] = json.dumps({"logs": f"sqlite:///{tmp_path / 'logs.sqlite'}"})
    project.write("Migrate(app, db)\n")

    project.flask(DISPATCH, "db init --multidb", "db migrate", "db upgrade")

    assert project.tables() == JOB_TABLES | {"order", "alembic_version"}
    assert "Hello, Ada!" in project.flask(WORK)


def test_plain_alembic_preserves_jobs_without_extra_configuration(tmp_path: Path) -> None:
    project = Project(tmp_path, sa.URL.create("sqlite", database=str(tmp_path / "shop.sqlite")))
    project.write("")
    project.flask(DISPATCH)
    (tmp_path / "models.py").write_text(MODELS, "utf-8")
    project.run("-m", "alembic", "init", "migrations")
    env, settings = tmp_path / "migrations" / "env.py", tmp_path / "alembic.ini"
    edited = env.read_text("utf-8").replace("target_metadata = None", "from models import metadata as target_metadata")
    env.write_text(edited, "utf-8")
    url = f"sqlalchemy.url = {project.url}"
    settings.write_text(
        re.sub(r"^sqlalchemy\.url = .*$", url, settings.read_text("utf-8"), flags=re.MULTILINE), "utf-8"
    )

    project.run("-m", "alembic", "revision", "--autogenerate")
    project.run("-m", "alembic", "upgrade", "head")

    assert project.tables() == JOB_TABLES | {"order", "alembic_version"}
    assert "Hello, Ada!" in project.flask(WORK)


@pytest.mark.release
def test_migrations_create_job_tables_if_given_the_metadata(project: Project) -> None:
    project.write("Migrate(app, db)\n")
    project.flask("db init")
    env = project.folder / "migrations" / "env.py"
    original, replacement = "target_metadata=get_metadata()", docs_snippet(r"target_metadata=\[[^\n`]+")
    assert env.read_text("utf-8").count(original) == 2
    imported = docs_snippet(r"from flask_jobs\.drivers\.database import metadata as [^\n]+")
    env.write_text(f"{imported}\n{env.read_text('utf-8').replace(original, replacement)}", "utf-8")

    project.flask("db migrate", "db upgrade")
    created = project.tables()
    output = project.flask("jobs init-db", "db check", DISPATCH, WORK)

    assert created == project.tables() == JOB_TABLES | {"order", "alembic_version"}
    assert "No new upgrade operations detected" in output
    assert "Hello, Ada!" in output
