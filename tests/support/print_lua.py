"""Prints a Lua script as Redis receives it, with its shared parts: `python -m tests.support.print_lua NAME`."""

from __future__ import annotations

import argparse
from importlib import resources

from flask_jobs.drivers.redis.scripts import load


def script_names() -> list[str]:
    """Return the names of all scripts, excluding their shared parts."""
    files = resources.files("flask_jobs.drivers.redis").joinpath("lua").iterdir()
    return sorted(file.name.removesuffix(".lua") for file in files if file.name.endswith(".lua"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=script_names())
    print(load(parser.parse_args().name).text, end="")
