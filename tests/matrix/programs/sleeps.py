"""The generated programs of the habits suite, with `sleep` in place of `wait`. Needs 0.4.0 or newer."""

import sys
from dataclasses import replace
from pathlib import Path

from application import app, jobs

from flask_jobs import current_job

sys.path.append(str(Path(__file__).parents[2] / "habits"))

from blocking import HOUR, MemoryShop
from programs import generate


class RetriedShop(MemoryShop):
    def until_accepted(self, call):
        return call()


@jobs.task("sleeper", max_attempts=50, backoff=0)
def run_program():
    shop = app.config["SHOP"]
    shop.run(current_job, shop.order)


def run_programs():
    """Yield each program and the calls that it made."""
    for program in map(generate, range(300)):
        if "constant" in program.source:  # 0.4.0 refuses a repeated name
            continue
        source = program.source.replace("job.wait(", "job.sleep(")
        shop = app.config["SHOP"] = RetriedShop(replace(program, source=source))
        with app.app_context(), jobs.fake() as queue:
            sent = jobs.dispatch(run_program())
            while not (info := jobs.find_job(sent)).has_ended:
                queue.drain()
                shop.make_changes()
                shop.hour += 1
                queue.travel(HOUR)
        yield {"seed": program.seed}, {"calls": " / ".join(shop.calls), "outcome": str(info.outcome)}
