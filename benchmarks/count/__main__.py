"""Count the instructions of a shop job and request, and their traffic with the store. Fails if a count has risen."""

from __future__ import annotations

import argparse
import compileall
import signal
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from ..contenders import ROOT, SideError, install
from ..results import publish
from .callgrind import measure
from .comparison import (
    HEADER,
    TRAFFIC_HEADER,
    compare_traffic_with_targets,
    compare_with_targets,
    find_regressions,
    find_traffic_regressions,
    format_reading,
    format_traffic,
    render_section,
)
from .readings import (
    CONTENDERS,
    ROWS,
    SETUPS,
    STORE_NAMES,
    TRAFFIC_ROWS,
    Reading,
    Readings,
    Row,
    Traffic,
    load_readings,
    save_readings,
)
from .traffic import measure_traffic
from .versions import find_versions

READINGS = Path(__file__).with_name("readings.json")


def main() -> None:
    """Measure the selected rows, and accept their readings or compare them with the accepted ones."""
    arguments = _parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that context managers close databases and processes
    if arguments.install:
        install()
    stores = arguments.store or STORE_NAMES
    names = arguments.row or [*CONTENDERS, *SETUPS]
    rows = [row for row in ROWS if row.store in stores and row.name in names]
    traffic_rows = [row for row in TRAFFIC_ROWS if row.store in stores and row.name in names]
    accepted = load_readings(arguments.readings)
    try:
        versions = find_versions([*rows, *traffic_rows])
        _warn_of_differences(accepted.describe_differences(versions))
        print(f"Measuring {ROOT}", flush=True)
        measured = _measure_rows(rows, accepted, arguments) if rows else {}
        traffic = _measure_traffic_rows(traffic_rows, accepted) if traffic_rows else {}
    except SideError as error:
        sys.exit(str(error))
    merged = accepted.merge(Readings(versions, measured, traffic))
    print(
        "", *compare_with_targets(measured, merged.rows), *compare_traffic_with_targets(traffic), sep="\n", flush=True
    )
    if arguments.write:
        publish("Instruction counts", render_section(merged.rows), arguments.write)
    if arguments.accept:
        save_readings(merged, arguments.readings)
        saved = len(merged.rows) + len(merged.traffic)
        print(f"Saved {arguments.readings}, which now has {saved} of the {len(ROWS) + len(TRAFFIC_ROWS)} rows.")
    elif regressions := [
        *find_regressions(measured, accepted.rows),
        *find_traffic_regressions(traffic, accepted.traffic),
    ]:
        advice = "Remove any rise, or run with --accept and give the reason in the commit message."
        sys.exit("\n".join(["", *regressions, advice]))


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, epilog="--row and --store may be repeated.")
    parser.add_argument("--row", action="append", choices=[*CONTENDERS, *SETUPS], help="only this row")
    parser.add_argument(
        "--traffic", action="store_const", dest="row", const=list(SETUPS), help="only the rows that count traffic"
    )
    parser.add_argument("--store", action="append", choices=STORE_NAMES, help="only this store")
    parser.add_argument("--parallel", type=int, default=1, metavar="N", help="measure N rows at once (default 1)")
    parser.add_argument("--accept", action="store_true", help="save the measured rows as the accepted readings")
    parser.add_argument("--readings", type=Path, default=READINGS, metavar="FILE", help="use another file of readings")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep callgrind's profiles in this folder")
    parser.add_argument("--write", type=Path, metavar="FILE", help="replace the instruction counts in this file")
    parser.add_argument("--install", action="store_true", help="install the peers into .venv-bench first")
    arguments = parser.parse_args()
    if arguments.parallel < 1:
        parser.error("--parallel must be at least 1")
    return arguments


def _warn_of_differences(differences: Sequence[str]) -> None:
    if not differences:
        return
    print(
        "The accepted readings were measured with other versions, so the changes below may not be due to the code:",
        *(f"  {difference}" for difference in differences),
        "For a comparable baseline, run with `--accept --readings FILE` before your change.\n",
        sep="\n",
        file=sys.stderr,
    )


def _measure_rows(rows: Sequence[Row], accepted: Readings, arguments: argparse.Namespace) -> dict[Row, Reading]:
    """Measure the rows, and print each as it finishes."""
    if arguments.keep:
        arguments.keep.mkdir(parents=True, exist_ok=True)
    compileall.compile_dir(ROOT / "flask_jobs", quiet=1)  # compiling under valgrind is slow
    print(f"\n{HEADER}", flush=True)
    measured = {}
    cancelled = threading.Event()
    pool = ThreadPoolExecutor(arguments.parallel)
    try:
        readings = pool.map(partial(measure, keep=arguments.keep, cancelled=cancelled), rows)
        for row, reading in zip(rows, readings, strict=True):
            print(format_reading(row, reading, accepted.rows.get(row)), flush=True)
            measured[row] = reading
    finally:
        cancelled.set()
        pool.shutdown(cancel_futures=True)
    return measured


def _measure_traffic_rows(rows: Sequence[Row], accepted: Readings) -> dict[Row, Traffic]:
    """Measure one row at a time, because load adds polls, and print each as it finishes."""
    print(f"\n{TRAFFIC_HEADER}", flush=True)
    measured = {}
    for row in rows:
        measured[row] = measure_traffic(row)
        print(format_traffic(row, measured[row], accepted.traffic.get(row)), flush=True)
    return measured


if __name__ == "__main__":
    main()
