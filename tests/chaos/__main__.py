"""`python -m tests.chaos`: runs the chaos test on each requested store, and exits with 1 on any violation."""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.chaos import old_release
from tests.chaos.faults import ALL, WORKERS_ONLY
from tests.chaos.rounds import Rounds
from tests.chaos.run import Plan, run
from tests.support.processes import running_tests

STORES = ("sqlite", "postgresql", "mariadb", "redis")


def main() -> int:
    args = _parser().parse_args()
    seed = args.seed if args.seed is not None else random.SystemRandom().randrange(1 << 31)
    violations = 0
    with ExitStack() as stack:
        stack.enter_context(running_tests())
        release = None if args.rounds or args.no_old_worker else _extract_old_release(stack)
        for store in args.store or STORES:
            folder = Path(args.keep or stack.enter_context(tempfile.TemporaryDirectory(prefix="flask_jobs-")))
            (folder / store).mkdir(parents=True, exist_ok=True)
            if args.rounds:
                rounds = Rounds(store, seed, args.rounds, args.commands, args.processes, args.limit)
                rounds.run(folder / store)
                violations += len(rounds.violations)
                print("\n".join(rounds.lines()), flush=True)
                continue
            plan = Plan(
                store,
                seed,
                seconds=args.seconds,
                limit=args.limit,
                jobs=args.jobs,
                strikes=args.strikes,
                every=args.every,
                commands=args.commands,
                processes=args.processes,
                threads=args.threads,
                lease=args.lease,
                preload=args.preload,
                atomic=not args.own_engine,
                old_release=release,
                operator=not (args.kills_only or args.workers_only),
                faults={"kill worker": 1} if args.kills_only else WORKERS_ONLY if args.workers_only else ALL,
            )
            report = run(plan, folder / store)
            violations += len(report.findings.violations)
            print("\n".join(report.lines()), flush=True)
    return 1 if violations else 0


def _extract_old_release(stack: ExitStack) -> Path | None:
    release = old_release.extract(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flask_jobs-"))))
    if release is None:
        print(old_release.UNAVAILABLE, flush=True)
    return release


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("tests.chaos", description="Faults at random instants under a load of jobs.")
    parser.add_argument("store", nargs="*", help=f"Where: {', '.join(STORES)}; all of them if none is named.")
    parser.add_argument("--seed", type=int, default=_int_from_env("CHAOS_SEED", None))
    parser.add_argument(
        "--seconds", type=float, default=_int_from_env("CHAOS_SECONDS", 0), help="No end before so long."
    )
    parser.add_argument("--limit", type=float, default=float("inf"), help="An end in any case after so many seconds.")
    parser.add_argument("--jobs", type=int, default=0, help="No end before so many jobs.")
    parser.add_argument("--strikes", type=int, default=0, help="No end before so many faults.")
    parser.add_argument("--rounds", type=int, default=0, help="Instead: so many polite stops.")
    parser.add_argument("--every", type=float, default=0.5, help="Mean seconds between two faults.")
    parser.add_argument("--commands", type=int, default=2)
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--threads", type=int, default=1)
    parser.add_argument("--lease", type=float, default=4.0, help="Seconds that a lease lasts.")
    parser.add_argument("--preload", action="store_true", help="Fork the workers from a process with the loaded app.")
    parser.add_argument("--own-engine", action="store_true", help="Give a SQL store its own engine: no atomic jobs.")
    parser.add_argument("--no-old-worker", action="store_true", help=f"Run no worker of {old_release.VERSION}.")
    parser.add_argument("--workers-only", action="store_true", help="Kill and stop workers, and nothing else.")
    parser.add_argument("--kills-only", action="store_true", help="Kill workers, and nothing else.")
    parser.add_argument("--keep", help="A folder for ledgers and logs, which stay there.")
    return parser


def _int_from_env(variable: str, default: int | None) -> int | None:
    return int(os.environ[variable]) if variable in os.environ else default


if __name__ == "__main__":
    sys.exit(main())
