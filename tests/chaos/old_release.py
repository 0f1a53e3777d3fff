"""Extracts the last release without lines from the git history, so that its workers can join a run."""

from __future__ import annotations

import io
import subprocess
import zipfile
from pathlib import Path

VERSION, COMMIT = "0.2.0", "89a60f5"

UNAVAILABLE = f"Skipping the {VERSION} worker: commit {COMMIT} is not available from git."


def extract(folder: Path) -> Path | None:
    """Extract the release's package, and return the folder for PYTHONPATH. Return None without the git history."""
    command = ["git", "archive", "--format=zip", COMMIT, "flask_jobs"]
    try:
        archive = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=True).stdout
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None
    with zipfile.ZipFile(io.BytesIO(archive)) as files:
        files.extractall(folder / VERSION)
    return folder / VERSION
