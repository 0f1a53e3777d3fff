"""If the platform lacks a feature or resource, workers fall back to an alternative or report the problem."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.faults.app import Brief, Gated, Nap
from tests.support.faults.workers import Site
from tests.support.processes import wait_until


def with_sitecustomize(folder: Path, code: str) -> dict[str, str]:
    """Return an environment in which every Python process runs `code` at startup."""
    (folder / "first").mkdir()
    (folder / "first" / "sitecustomize.py").write_text(code)
    return {"PYTHONPATH": str(folder / "first")}


def test_timeouts_work_without_sigalrm(site: Site, tmp_path: Path) -> None:
    site.environment.update(with_sitecustomize(tmp_path, "import signal\ndel signal.SIGALRM\n"))
    site.dispatch(Brief("good"), Nap(30, tries=1, limit=1))

    worker = site.supervise()
    wait_until(lambda: site.sizes() == (0, 0, 0, 1))

    (failed,) = site.failed()
    (begun,) = site.ledger("begin", job=failed.envelope.id)
    assert failed.error.type.endswith("JobTimeout")
    assert failed.failed_at - begun["at"] < 30  # the job would sleep this long
    assert "is being killed" not in worker.log  # the worker enforced the timeout itself
    assert len(site.ledger("end", label="good")) == 1


def test_workers_run_without_memfd_create(site: Site, tmp_path: Path) -> None:
    site.environment.update(with_sitecustomize(tmp_path, "import os\nvars(os).pop('memfd_create', None)\n"))
    site.dispatch(Brief("one"))

    worker = site.supervise("--stop-when-empty")

    assert worker.wait() == 0
    assert len(site.ledger("end", label="one")) == 1


FAILING_MMAP = """
import mmap, os

class Failing(mmap.mmap):
    def __new__(cls, *arguments):
        if os.path.exists({switch!r}):
            raise {error}("no shared memory")
        return super().__new__(cls, *arguments)

mmap.mmap = Failing
"""


@pytest.mark.parametrize("error", ["RuntimeError", pytest.param("OSError", marks=pytest.mark.release)])
def test_a_supervisor_that_cannot_create_workers_logs_why_once_and_exits(
    site: Site, tmp_path: Path, error: str
) -> None:
    site.environment.update(with_sitecustomize(tmp_path, FAILING_MMAP.format(switch=str(tmp_path), error=error)))

    worker = site.supervise("--processes", "3")

    assert worker.wait() == 1
    assert worker.log.count("Could not start a worker process: no shared memory") == 1
    assert worker.log.count("Traceback") <= 1


@pytest.mark.release
def test_a_supervisor_recovers_from_a_brief_shortage_of_resources(site: Site, tmp_path: Path) -> None:
    switch = tmp_path / "shortage"
    switch.touch()
    code = FAILING_MMAP.format(switch=str(switch), error=f"os.remove({str(switch)!r}) or OSError")
    site.environment.update(with_sitecustomize(tmp_path, code))
    site.dispatch(Brief("one"))

    worker = site.supervise("--stop-when-empty")

    assert worker.wait() == 0
    assert "Could not start a worker process" in worker.log
    assert len(site.ledger("end", label="one")) == 1


@pytest.mark.release
def test_failing_to_spawn_a_successor_does_not_interrupt_a_draining_worker(site: Site, tmp_path: Path) -> None:
    switch = tmp_path / "shortage"
    code = FAILING_MMAP.format(switch=str(switch), error=f"os.remove({str(switch)!r}) or RuntimeError")
    site.environment.update(with_sitecustomize(tmp_path, code))
    site.dispatch(Gated("long"))
    worker = site.supervise("--threads", "2", "--recycle", "2", "--grace", "0")
    wait_until(lambda: site.ledger("begin"))

    switch.touch()
    site.dispatch(*(Brief("short") for _ in range(3)))
    wait_until(lambda: len(site.ledger("end", label="short")) == 3 or "No worker process can" in worker.log)
    site.open_gate("long", 1)

    assert "Could not start a worker process" in worker.log
    assert "No worker process can" not in worker.log
    assert wait_until(lambda: site.ledger("end", label="long"))


def test_gevent_is_rejected_with_a_clear_message(site: Site, tmp_path: Path) -> None:
    patched = "m.is_module_patched = lambda name: True\nsys.modules['gevent.monkey'] = m\n"
    code = f"import sys, types\nm = types.ModuleType('gevent.monkey')\n{patched}"
    site.environment.update(with_sitecustomize(tmp_path, code))
    site.dispatch(Brief("one"))

    worker = site.supervise()

    assert worker.wait() == 1
    assert "gevent has patched the standard library" in worker.log
    assert "--threads" in worker.log
    assert "Traceback" not in worker.log
    assert site.ledger() == []
