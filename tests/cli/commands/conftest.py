from __future__ import annotations

import importlib.util
import json
import logging
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from click.testing import Result

from flask_jobs._internal.ids import new_id
from flask_jobs.cli import jobs_cli
from flask_jobs.driver import Driver
from flask_jobs.driver.envelope import Counters, ErrorRecord, Fail, Reservation, Room
from tests.support.processes import minimal_environment

HERE = Path(__file__).parent


def _load() -> ModuleType:
    spec = importlib.util.spec_from_file_location("cli_shop", HERE / "shop.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules["cli_shop"] = module
    spec.loader.exec_module(module)
    return module


class CliShop:
    """The shop in a temporary folder. Runs `flask jobs` in this process or in a subprocess."""

    def __init__(self, module: ModuleType, folder: Path, *, has_stopped_clock: bool = False) -> None:
        self.has_stopped_clock = has_stopped_clock
        self.module = module
        self.folder = folder
        self.config: dict[str, Any] = {}
        self.environment = {"COLUMNS": "80"}
        self._app: Any = None

    @property
    def app(self) -> Any:
        if self._app is None:
            self._app = self.module.create_app(
                str(self.folder),
                {
                    "SECRET_KEY": "not a secret",
                    "SQLALCHEMY_DATABASE_URI": "sqlite:///shop.sqlite",
                    "TESTING": self.has_stopped_clock,  # the store then follows the test's clock
                    **self.config,
                },
            )
        return self._app

    @contextmanager
    def driver(self, connection: str | None = None) -> Iterator[Driver]:
        with self.app.app_context():
            yield self.module.jobs.driver(connection)

    def command(self, *arguments: str) -> list[str]:
        return [sys.executable, "-m", "flask", "--app", f"{HERE / 'shop.py'}:create_app", "jobs", *arguments]

    @property
    def subprocess_env(self) -> dict[str, str]:
        """The environment for a subprocess. It inherits only the variables that it needs to start."""
        inherited = minimal_environment()
        shop_variables = {"SHOP_INSTANCE": str(self.folder), "SHOP_CONFIG": json.dumps(self.config)}
        return {**inherited, **shop_variables, **self.environment}

    def flask(
        self,
        *arguments: str,
        stdin: Any = subprocess.DEVNULL,
        stdout: Any = subprocess.PIPE,
        stderr: Any = subprocess.PIPE,
    ) -> subprocess.CompletedProcess[str]:
        """Run `flask jobs ...` in a subprocess and wait for it to exit."""
        return subprocess.run(
            self.command(*arguments),
            env=self.subprocess_env,
            cwd=self.folder,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            text=True,
            timeout=60,
            check=False,
        )

    @contextmanager
    def running(self, *arguments: str, stdin: Any = subprocess.DEVNULL) -> Iterator[subprocess.Popen[str]]:
        """Start `flask jobs ...` in a subprocess, which is killed when the block exits."""
        with subprocess.Popen(
            self.command(*arguments),
            env=self.subprocess_env,
            cwd=self.folder,
            # If a shell runs the tests in the background, they and their child processes ignore SIGINT.
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def invoke(self, *arguments: str) -> Result:
        """Run `flask jobs ...` in this process."""
        return self.app.test_cli_runner().invoke(jobs_cli, list(arguments))  # type: ignore[no-any-return]

    def work(self, *options: str) -> Result:
        """Run `flask jobs work` in this process until no job is due, logging to stderr."""
        logger = logging.getLogger("flask_jobs")
        logger.propagate = False  # pytest has configured the root logger
        try:
            return self.invoke("work", "--in-process", "--stop-when-empty", *options)
        finally:
            logger.propagate = True

    def json(self, *arguments: str, exit_code: int = 0) -> Any:
        """Run a command with --json in this process, and return the parsed output."""
        result = self.invoke(*arguments, "--json")
        assert result.exit_code == exit_code, result.output
        return json.loads(result.stdout)

    def dispatch(self, job: Any, **options: Any) -> str:
        with self.app.app_context():
            return str(self.module.jobs.dispatch(job, **options).id)

    def reserve(self, queue: str = "default", count: int = 1) -> Sequence[Reservation]:
        """Reserve jobs as a worker would."""
        with self.driver() as driver:
            room = Room(limit=count, box=1.0, means={"shop.note": 0.0})
            return driver.pop([queue], new_id(), room).reservations

    def fail(self, count: int = 1, *, queue: str = "default", text: str = "x", error: str = "broken") -> list[str]:
        """Create `count` failed jobs and return their ids, oldest first."""
        with self.app.app_context():
            notes = [self.module.Note(text, token="secret") for _ in range(count)]
            ids = [dispatched.id for dispatched in self.module.jobs.dispatch_many(notes, queue=queue)]
            driver = self.module.jobs.driver()
            while reserved := self.reserve(queue, 1_000):
                record = ErrorRecord("builtins.ValueError", error, f"Traceback\nValueError: {error}")
                driver.settle([Fail(each, record, Counters(attempts=1, errors=1)) for each in reserved])
            return ids

    @property
    def notes(self) -> list[str]:
        """The lines that the jobs have written."""
        path = self.folder / "notes"
        return path.read_text().splitlines() if path.exists() else []


@pytest.fixture(scope="session")
def shop_module() -> ModuleType:
    return _load()


@pytest.fixture
def shop(request: pytest.FixtureRequest, shop_module: ModuleType, tmp_path: Path) -> Iterator[CliShop]:
    """The shop with a stopped clock. A test that starts processes asks for `running_clock`."""
    has_stopped_clock = "running_clock" not in request.fixturenames
    if has_stopped_clock:
        request.getfixturevalue("travel")
    shop = CliShop(shop_module, tmp_path, has_stopped_clock=has_stopped_clock)
    yield shop
    if shop._app is not None:
        with shop.app.app_context():
            shop.app.extensions["flask_jobs"].connections.close()
            for engine in shop_module.db.engines.values():
                engine.dispose()
