"""Migrations beside jobs, with the commands of Flask-Migrate and Alembic on real databases."""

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

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]  # commands are processes of their own

PAGE = (Path(__file__).parents[2] / "docs" / "stores" / "schema.md").read_text("utf-8")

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


OF_JOBS = {table.name for table in metadata.sorted_tables}
DISPATCH, WORK = "jobs dispatch greet --field name=Ada", "jobs work --stop-when-empty"

# What the page told to write before migrations left the tables of jobs alone by themselves.
LOOKING_AWAY = """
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


def from_page(pattern: str) -> str:
    """What the page says to write."""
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
    """An app in a folder, and `flask` in it."""

    def __init__(self, folder: Path, url: sa.URL) -> None:
        self.folder = folder
        self.url = url
        self.environment = {
            "FLASK_SECRET_KEY": "x",
            "FLASK_SQLALCHEMY_DATABASE_URI": url.render_as_string(hide_password=False),
        }

    def write(self, setting_up: str) -> None:
        (self.folder / "app.py").write_text(APP + setting_up, "utf-8")

    def flask(self, *commands: str) -> str:
        """What the commands say, run one after the other in one process, once they have succeeded."""
        return self.run("-c", COMMANDS, *commands)

    def run(self, *arguments: str) -> str:
        """What Python says with these arguments, once it has succeeded."""
        kept = {key: value for key, value in os.environ.items() if not key.startswith("FLASK_")}
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.folder,
            env=kept | self.environment,
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def migration(self) -> str:
        """The text of the one migration that was made."""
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


@pytest.mark.parametrize("setting_up", ["Migrate(app, db)\n", LOOKING_AWAY])
def test_migrations_leave_the_tables_and_the_jobs_alone(project: Project, setting_up: str) -> None:
    project.write(setting_up)

    said = project.flask("jobs init-db", DISPATCH, "db init", "db migrate", "db upgrade")

    assert "flask_jobs" not in project.migration()
    assert "Detected removed" not in said
    assert project.tables() == OF_JOBS | {"order", "alembic_version"}
    assert "No new upgrade operations detected" in project.flask("jobs init-db", "db check", "db downgrade")
    assert project.tables() == OF_JOBS | {"alembic_version"}
    assert "Hello, Ada!" in project.flask(WORK)


def test_migrations_of_several_databases_leave_the_jobs_alone(tmp_path: Path) -> None:
    project = Project(tmp_path, sa.URL.create("sqlite", database=str(tmp_path / "shop.sqlite")))
    project.environment["FLASK_SQLALCHEMY_BINDS"] = json.dumps({"logs": f"sqlite:///{tmp_path / 'logs.sqlite'}"})
    project.write("Migrate(app, db)\n")

    project.flask(DISPATCH, "db init --multidb", "db migrate", "db upgrade")

    assert project.tables() == OF_JOBS | {"order", "alembic_version"}
    assert "Hello, Ada!" in project.flask(WORK)


def test_alembic_alone_leaves_the_jobs_alone_though_its_environment_does_not_know_them(tmp_path: Path) -> None:
    project = Project(tmp_path, sa.URL.create("sqlite", database=str(tmp_path / "shop.sqlite")))
    project.write("")
    project.flask(DISPATCH)
    (tmp_path / "models.py").write_text(MODELS, "utf-8")
    project.run("-m", "alembic", "init", "migrations")
    env, settings = tmp_path / "migrations" / "env.py", tmp_path / "alembic.ini"
    described = env.read_text("utf-8").replace(
        "target_metadata = None", "from models import metadata as target_metadata"
    )
    env.write_text(described, "utf-8")
    url = f"sqlalchemy.url = {project.url}"
    settings.write_text(
        re.sub(r"^sqlalchemy\.url = .*$", url, settings.read_text("utf-8"), flags=re.MULTILINE), "utf-8"
    )

    project.run("-m", "alembic", "revision", "--autogenerate")
    project.run("-m", "alembic", "upgrade", "head")

    assert project.tables() == OF_JOBS | {"order", "alembic_version"}
    assert "Hello, Ada!" in project.flask(WORK)


def test_migrations_make_the_tables_of_jobs_when_they_are_given_the_metadata(project: Project) -> None:
    project.write("Migrate(app, db)\n")
    project.flask("db init")
    env = project.folder / "migrations" / "env.py"
    given, wanted = "target_metadata=get_metadata()", from_page(r"target_metadata=\[[^\n]+")
    assert env.read_text("utf-8").count(given) == 2
    imported = from_page(r"from flask_jobs\.drivers\.database import metadata as [^\n]+")
    env.write_text(f"{imported}\n{env.read_text('utf-8').replace(given, wanted)}", "utf-8")

    project.flask("db migrate", "db upgrade")
    made = project.tables()
    said = project.flask("jobs init-db", "db check", DISPATCH, WORK)

    assert made == project.tables() == OF_JOBS | {"order", "alembic_version"}
    assert "No new upgrade operations detected" in said
    assert "Hello, Ada!" in said
