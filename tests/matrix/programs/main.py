"""Runs all programs on the installed release, and writes their results to the file that the argument names.

The programs may only use what every compared release offers.
"""

import json
import logging
import os
import sys
import time
from pathlib import Path

import crashes
import locks
import order
import sleeps
import transactions
from application import app, db, jobs

import flask_jobs


def main():
    logging.disable(logging.CRITICAL)
    with app.app_context():
        db.create_all()
        jobs.driver().prepare()

    started = list(order.start_programs())
    all_due = time.monotonic() + order.RELEASE_SECONDS
    results = list(transactions.run_programs())
    time.sleep(max(0, all_due - time.monotonic()))
    results += order.finish_programs(started)
    results += locks.run_programs()
    results += crashes.run_programs()
    if os.environ["OLD_RELEASE"] >= "0.4.0" and app.config.get("JOBS_DEFAULT") == "fake":
        results += sleeps.run_programs()

    with app.app_context():
        jobs.close()
    Path(sys.argv[1]).write_text(json.dumps({"package": flask_jobs.__file__, "results": results}))


if __name__ == "__main__":
    main()
