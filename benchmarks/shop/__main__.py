"""Measure flask_jobs and its peers on the shop workload."""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from ..contenders import Contender, SideError, find_installed, install
from ..results import describe_load, describe_setup, publish
from ..stores import STORES, Store
from .deployment import database_for
from .measurements import RECOVERY, Size
from .network import NoCompiler
from .sections import SECTIONS, Results, Section
from .targets import compare_with_targets

TINY = Size(
    warm_up=2,
    slice=3,
    slices=2,
    feature_slice=4,
    feature_slices=1,
    bulk=20,
    jobs_per_slot=3,
    backlog=20,
    drain=600,
    short_drain=200,
    turns=2,
    turn_jobs=10,
    waiting=1_500,
    dead_rows=500,
    ramp_up=0,
    window=0.1,
    server_workers=2,
    server_rounds=1,
    server_backlog=5,
    server_trickle=3,
)

SLOW_RECOVERY = 15.0


def main() -> None:
    """Measure and publish each section. A section that fails keeps its previous results."""
    arguments = _parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that context managers close databases and processes
    if arguments.install:
        install()
    sections = {name: SECTIONS[name] for name in arguments.section or SECTIONS}
    wanted = [each for section in sections.values() for each in section.contenders]
    if arguments.threads:
        wanted = [each for each in wanted if each.threads == arguments.threads]
    installed, versions = find_installed(
        [each for each in wanted if each.library in (arguments.only or [each.library])]
    )
    servers = _find_servers(arguments.store or [name for section in sections.values() for name in section.stores])
    is_partial = any((arguments.section, arguments.store, arguments.only, arguments.threads))
    if not is_partial:
        setup = describe_setup(arguments.runs, versions | {store.name: version for store, version in servers.items()})
        publish("Machine and versions", [setup], arguments.write)
    failures = []
    for name, section in sections.items():
        stores = [store for store in servers if store.name in section.stores]
        names = {store.name for store in stores}
        chosen = [each for each in section.contenders if each in installed and each.stores & names]
        if not chosen:
            continue
        used = {each.peer: versions[each.peer] for each in chosen if each.peer in versions}
        notes = describe_load()
        if is_partial:
            notes.append(describe_setup(arguments.runs, used | {store.name: servers[store] for store in stores}))
        try:
            if results := _measure(section, stores, chosen, arguments):
                publish(section.title, [*section.render(results, arguments.size), *notes], arguments.write)
                for line in compare_with_targets(name, results):
                    print(line, file=sys.stderr, flush=True)
        except NoCompiler as error:
            print(f"Left out: --section {name} ({error}).")
        except SideError as error:
            failures.append(f"--section {name} failed: {error}")
    sys.exit("\n".join(failures) or None)


def _parse_arguments() -> argparse.Namespace:
    libraries = sorted({each.library for section in SECTIONS.values() for each in section.contenders})
    parser = argparse.ArgumentParser(description=__doc__, epilog="--section, --store and --only may be repeated.")
    parser.add_argument("--runs", type=int, default=3, help="number of runs (default 3)")
    parser.add_argument("--section", action="append", choices=list(SECTIONS), help="only this section")
    parser.add_argument("--store", action="append", choices=[store.name for store in STORES], help="only this store")
    parser.add_argument("--only", action="append", choices=libraries, help="only this library")
    parser.add_argument("--threads", type=int, metavar="N", help="only workers with N threads")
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
    waits = results.get(store.name, {}).get(library.label, {}).get(RECOVERY, [])
    return store.name in library.stores and not any(isinstance(wait, str) or wait > SLOW_RECOVERY for wait in waits)


if __name__ == "__main__":
    main()
