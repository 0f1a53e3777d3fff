"""With `flask --debug`, workers run new code without a restart of the command."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from flask_jobs import clock
from flask_jobs.worker.stopping import ImportedFiles
from tests.support.processes import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("running_clock")]

HERE = Path(__file__).parent

APP = f"""
import sys
sys.path.append({str(HERE)!r})
import shop

def handle(note):
    from texts import TEXT
    shop.note(f"{{note.text}}: {{TEXT}}")

shop.Note.handle = handle
create_app = shop.create_app
"""


@contextmanager
def supervising(shop: Any, *options: str) -> Iterator[Path]:
    """Run `flask jobs work` for the app in the shop's folder, and yield its log file."""
    log = shop.folder / "log"
    command = [sys.executable, "-m", "flask", "--app", "wrapper:create_app", *options, "--sleep", "1"]
    with log.open("w") as stderr:
        process = subprocess.Popen(command, env=shop.subprocess_env, cwd=shop.folder, stderr=stderr)
    try:
        yield log
    finally:
        process.terminate()
        process.wait(20)


def test_worker_reloads_changed_code_without_interrupting_a_job(shop: Any) -> None:
    (shop.folder / "wrapper.py").write_text(APP)
    (shop.folder / "texts.py").write_text("TEXT = 'old'")
    shop.dispatch(shop.module.Note("first"))
    with supervising(shop, "--debug", "jobs", "work") as log:
        wait_until(lambda: shop.notes == ["first: old"])
        shop.dispatch(shop.module.Sleep(2))
        wait_until(lambda: shop.notes[-1] == "asleep")
        # Only the worker has imported this file, inside a job. The supervisor has not.
        (shop.folder / "texts.py").write_text("TEXT = 'changed'")
        wait_until(lambda: "the code has changed; replacing the process" in log.read_text())
        shop.dispatch(shop.module.Note("second"))
        wait_until(lambda: len(shop.notes) == 3)

        # A file that fails to import neither stops the command nor delays the next reload.
        (shop.folder / "wrapper.py").write_text("a typo")
        wait_until(lambda: "could not start; trying again when a file changes" in log.read_text())
        (shop.folder / "wrapper.py").write_text(f"{APP}\n")
        shop.dispatch(shop.module.Note("third"))
        wait_until(lambda: len(shop.notes) == 4)

        # The supervisor has not imported the new module with the typo.
        (shop.folder / "new_module.py").write_text("a typo")
        (shop.folder / "wrapper.py").write_text(f"import new_module\n{APP}")
        wait_until(lambda: "new_module.py" in log.read_text())
        (shop.folder / "new_module.py").write_text("")
        shop.dispatch(shop.module.Note("fourth"))
        wait_until(lambda: len(shop.notes) == 5)

    assert shop.notes == ["first: old", "asleep", "second: changed", "third: changed", "fourth: changed"]
    assert "interrupted" not in log.read_text()
    assert "interrupted" not in log.read_text()
    assert shop.json("list")["jobs"] == []


@pytest.mark.release
@pytest.mark.parametrize("options", [[], ["--processes", "0-2", "--preload"]])
def test_reload_applies_added_and_removed_schedules(shop: Any, options: list[str]) -> None:
    def declare(name: str) -> None:
        schedule = f"shop.jobs.schedule(every=1, job=shop.Note({name!r}), name={name!r})"
        (shop.folder / "wrapper.py").write_text(APP + schedule)

    (shop.folder / "texts.py").write_text("TEXT = 'ran'")
    declare("removed")
    with supervising(shop, "jobs", "work", "--reload", *options):
        wait_until(lambda: "removed: ran" in shop.notes)
        declare("added")

        wait_until(lambda: shop.notes[-3:] == ["added: ran"] * 3)


def test_the_reload_option_requires_a_supervisor(shop: Any) -> None:
    result = shop.invoke("work", "--reload", "--in-process")

    assert result.exit_code == 2
    assert "--reload needs a supervisor" in result.stderr


def test_file_saved_between_import_and_the_first_poll_counts_as_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "saved_twice.py").write_text("TEXT = 'new'")
    monkeypatch.setattr(clock, "IMPORTED_AT", (tmp_path / "saved_twice.py").stat().st_mtime - 1)
    __import__("saved_twice")
    files = ImportedFiles()

    assert files.find_change() == str(tmp_path / "saved_twice.py")
    assert files.find_change() is None
