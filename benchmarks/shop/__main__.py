"""Measure flask_jobs and its peers on the shop workload. Three runs take about 15 minutes on two cores."""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from ..contenders import EVERYWHERE, Contender, SideError, find_installed, install
from ..results import describe_run, publish
from ..stores import STORES, Store
from .deployment import LIBRARIES, database_for
from .measurements import RECOVERY, Size
from .sections import SECTIONS, Results, Section

TINY = Size(warm_up=2, slice=3, slices=2, feature_slice=4, feature_slices=1, bulk=20, jobs_per_slot=3, backlog=20)

SLOW_RECOVERY = 15.0


def main() -> None:
    """Measure and publish each section. A section that fails keeps its previous results."""
    arguments = _parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that context managers close databases and processes
    if arguments.install:
        install()
    libraries, versions = find_installed([each for each in LIBRARIES if each.name in (arguments.only or [each.name])])
    servers = _find_servers(arguments.store or list(EVERYWHERE))
    failures = []
    for name in arguments.section or SECTIONS:
        section = SECTIONS[name]
        stores = [store for store in servers if store.name in section.stores]
        chosen = [library for library in libraries if library.name in section.libraries]
        used = {each.peer: versions[each.peer] for each in chosen if each.peer in versions}
        provenance = describe_run("shop", arguments.runs, used | {store.name: servers[store] for store in stores})
        try:
            if results := _measure(section, stores, chosen, arguments):
                publish(section.title, [*section.render(results, arguments.size), provenance], arguments.write)
        except SideError as error:
            failures.append(f"--section {name} failed: {error}")
    sys.exit("\n".join(failures) or None)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="number of runs (default 3)")
    parser.add_argument("--section", action="append", choices=list(SECTIONS), help="only this section")
    parser.add_argument("--store", action="append", choices=sorted(EVERYWHERE), help="only this store")
    parser.add_argument("--only", action="append", choices=[each.name for each in LIBRARIES], help="only this library")
    parser.add_argument("--tiny", action="store_const", dest="size", const=TINY, default=Size(), help="smoke test")
    parser.add_argument("--install", action="store_true", help="install the peers into .venv-bench first")
    parser.add_argument("--write", type=Path, metavar="FILE", help="replace the measured sections in this file")
    return parser.parse_args()


def _find_servers(names: Sequence[str]) -> dict[Store, str]:
    """Return the available stores with their versions."""
    servers = {}
    for store in (store for store in STORES if store.name in names):
        if (version := store.version()) and database_for(store).version():
            servers[store] = version
        else:
            print(f"Left out: {store.name} (its server or the app's database is unavailable).")
    return servers


def _measure(
    section: Section, stores: Sequence[Store], libraries: Sequence[Contender], arguments: argparse.Namespace
) -> Results:
    results: Results = {}
    for run in range(1, arguments.runs + 1):
        began, ordered = time.monotonic(), libraries[:: 1 if run % 2 else -1]
        lineup = {
            store: due for store in stores if (due := [each for each in ordered if _is_due(each, store, results)])
        }
        for store_name, row, column, value in section.measure(lineup, arguments.size):
            results.setdefault(store_name, {}).setdefault(row, {}).setdefault(column, []).append(value)
        print(f"{section.title}, run {run}: {time.monotonic() - began:.0f} s", file=sys.stderr, flush=True)
    return results


def _is_due(library: Contender, store: Store, results: Results) -> bool:
    waits = results.get(store.name, {}).get(library.name, {}).get(RECOVERY, [])
    return store.name in library.stores and not any(isinstance(wait, str) or wait > SLOW_RECOVERY for wait in waits)


if __name__ == "__main__":
    main()
