"""Generates job bodies from a seed. To add a pattern, add its template to one of the tables.

In a template, `@` makes a name unique, also among the turns of a loop, and `$` does the same for a variable. `BLOCK`
stands for further patterns, and the other capitals for one of their `CHOICES`.
"""

from __future__ import annotations

import random
import re
from dataclasses import dataclass
from itertools import count
from textwrap import dedent, indent

CHOICES = {
    "HOURS": ("hours(1)", "hours(2)", "hours(3)"),
    "REFUSALS": ("refusals=0", "refusals=1", "refusals=1", "refusals=2", "refusals=3"),
    "CONDITION": ("order.is_paid", "order.is_cancelled", "len(shop.items()) > 2"),
    "ERROR": ("Refused", "Exception"),
    "LEAVE": ("return", "job.delete()"),
}

WAITS = {
    "sleep": 'job.wait(f"sleep @", HOURS)',
    "wait": 'job.wait_until(f"wait @", lambda: CONDITION, timeout=HOURS)',
}

SIMPLE = {
    **WAITS,
    "step": 'job.step(f"call @", shop.call, f"call @")',
    "dispatch": 'job.step(f"mail @", shop.mail, f"mail @")',
    "check_with_effects": """
        job.wait_until(f"wait @", lambda: shop.mail(f"met @") or shop.write(f"met @") or CONDITION, timeout=HOURS)
    """,
    "guard_on_step": """
        if job.step(f"guard @", lambda: order.is_cancelled):
            LEAVE
    """,
    "error_before_wait": """
        try:
            job.step(f"charge @", shop.call, f"charge @", REFUSALS)
        except ERROR:
            job.wait_until(f"wait @", lambda: CONDITION, timeout=HOURS)
    """,
    "immediate_retries": """
        for turn$ in range(3):
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                continue
        job.step(f"turns @", shop.write, f"turns @: {turn$}")
    """,
    "back_off": """
        try:
            job.step(f"call @", shop.call, f"call @", REFUSALS)
        except ERROR:
            job.wait(f"pause @", BACK_OFF)
            job.step(f"give up @", shop.write, f"give up @")
    """,
    "back_off_loop": """
        while True:
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                job.wait(f"pause @", HOURS)
    """,
    "bounded_back_off_loop": """
        for turn$ in range(2):
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                job.wait(f"pause @ {turn$}", BACK_OFF)
        else:
            job.step(f"give up @", shop.write, f"give up @")
    """,
    "back_off_loop_with_fallback": """
        while True:
            try:
                try:
                    job.step(f"primary @", shop.call, f"primary @", REFUSALS)
                except ERROR:
                    job.step(f"fallback @", shop.call, f"fallback @", REFUSALS)
                break
            except ERROR:
                job.wait(f"pause @", HOURS)
    """,
    "retry_loop_with_step": """
        for turn$ in range(3):
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except Refused as error$:
                job.step(f"remind @ {turn$}", shop.mail, f"remind @: {error$.number}")
                job.wait(f"pause @ {turn$}", HOURS)
    """,
    "counted_back_off_loop": """
        for turn$ in range(3):
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                if turn$ < 2:
                    job.wait(f"pause @ {turn$}", hours(turn$ + 1))
        else:
            job.step(f"give up @", shop.write, f"give up @")
    """,
    "retry_after_wait": """
        for turn$ in range(2):
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                job.wait_until(f"wait @ {turn$}", lambda: CONDITION, timeout=HOURS)
    """,
    "error_in_check": """
        try:
            job.wait_until(f"wait @", lambda: CONDITION and shop.call(f"check @", refusals=1), timeout=HOURS)
        except ERROR:
            job.step(f"report @", shop.write, f"report @")
    """,
    "pages_with_back_off": """
        cursor$ = job.cursor(f"pages @", start=0)
        while cursor$.value < 2:
            try:
                job.step(f"page @ {cursor$.value}", shop.call, f"page @ {cursor$.value}", REFUSALS)
            except ERROR:
                job.wait(f"pause @ {cursor$.value}", HOURS)
                continue
            cursor$.commit(cursor$.value + 1)
    """,
    "pages_with_skipped_errors": """
        cursor$ = job.cursor(f"pages @", start=0)
        for page$ in range(cursor$.value, 2):
            try:
                job.step(f"page @ {page$}", shop.call, f"page @ {page$}", REFUSALS)
            except ERROR:
                shop.write(f"skipped @ {page$}")
            cursor$.commit(page$ + 1)
    """,
    "ignored_error": """
        try:
            job.step(f"call @", shop.call, f"call @", REFUSALS)
        except ERROR:
            pass
    """,
    "numbered_tries": """
        for turn$ in range(3):
            try:
                job.step(f"call @ {turn$}", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                job.wait(f"pause @", HOURS)
        job.step(f"turns @", shop.write, f"turns @: {turn$}")
    """,
    "monitor_with_constant_names": """
        for turn$ in range(3):
            try:
                job.step(f"constant ping @", shop.call, f"ping @", REFUSALS)
            except ERROR:
                if turn$:
                    job.step(f"constant alert @", shop.mail, f"alert @")
            job.wait(f"constant pause @", HOURS)
    """,
    "reminders_with_constant_names": """
        for turn$ in range(3):
            if job.wait_until(f"constant wait @", lambda: CONDITION, timeout=HOURS):
                break
            job.step(f"constant mail @", shop.mail, f"mail @")
    """,
    "shared_back_off": """
        while True:
            try:
                job.step(f"call @", shop.call, f"call @", REFUSALS)
                break
            except ERROR:
                job.wait("constant back-off", HOURS)
    """,
    "polling_loop": """
        for turn$ in range(3):
            if job.step(f"poll @ {turn$}", lambda: CONDITION):
                break
            job.wait(f"pause @ {turn$}", HOURS)
    """,
}

NESTING = {
    "value": """
        value$ = job.step(f"read @", lambda: [len(shop.items()), order.is_paid])
        BLOCK
        job.step(f"use @", shop.write, f"use @: {value$}")
    """,
    "branch_on_step": """
        if job.step(f"read @", lambda: CONDITION):
            BLOCK
        else:
            BLOCK
    """,
    "branch_on_wait": """
        if job.wait_until(f"wait @", lambda: CONDITION, timeout=HOURS):
            BLOCK
        else:
            BLOCK
    """,
    "fallback": """
        try:
            job.step(f"primary @", shop.call, f"primary @", REFUSALS)
        except ERROR as error$:
            job.step(f"fallback @", shop.call, f"fallback @")
            BLOCK
            job.step(f"report @", shop.write, f"report @: {error$} {error$.number}")
    """,
    "compensation": """
        try:
            BLOCK
            job.step(f"call @", shop.call, f"call @", REFUSALS)
        except ERROR:
            job.step(f"undo @", shop.call, f"undo @")
    """,
    "finally": """
        try:
            BLOCK
        finally:
            job.step(f"clean up @", shop.call, f"clean up @")
    """,
    "loop": """
        for key$ in job.step(f"keys @", lambda: [item.id for item in shop.items()][-2:]):
            BLOCK
    """,
    "cursor": """
        last$ = job.step(f"last key @", lambda: shop.items()[-1].id)
        cursor$ = job.cursor(f"items @", start=0)
        for key$ in [item.id for item in shop.items() if cursor$.value < item.id <= last$]:
            BLOCK
            shop.write(f"page @ {key$}")
            cursor$.commit(key$)
    """,
}

# Inside a `try`, the error would be caught.
# The first step ends any series of ignored errors, which the job's next attempt would repeat.
OUTERMOST = {
    "uncaught_error": """
        job.step(f"before @", int)
        shop.until_accepted(lambda: job.step(f"call @", shop.call, f"call @", REFUSALS))
    """
}

# These may break a replay rule, depending on what changes while the job waits.
HAZARDS = {
    "guard_on_own_write": """
        if order.is_invoiced:
            return
        job.step("invoice", setattr, order, "is_invoiced", True)
    """,
    "guard_on_row": """
        if CONDITION:
            return
        job.step("guarded", shop.call, "guarded")
    """,
    "branch_on_row": """
        if CONDITION:
            job.step("then", shop.call, "then")
        else:
            job.step("else", shop.call, "else")
    """,
    "conditional_sleep": """
        if not CONDITION:
            job.wait("conditional", HOURS)
    """,
    "changing_name": 'job.wait(f"sleep for {len(shop.items())} items", HOURS)',
    "commit_outside_step": """
        shop.write("outside")
        shop.commit()
    """,
    "dispatch_outside_step": 'shop.mail("outside")',
    "commit_in_finally": """
        try:
            job.wait("inside", HOURS)
        finally:
            shop.write("finally")
            shop.commit()
    """,
    "shrinking_query": """
        for number, item in enumerate([item for item in shop.items() if not item.is_packed]):
            job.step(f"pack {number}", shop.pack, item)
            job.wait(f"packed {number}", HOURS)
    """,
    "growing_query": """
        for item in shop.items():
            job.step(f"pack {item.id}", shop.pack, item)
    """,
    "unbounded_cursor": """
        cursor = job.cursor("unbounded", start=0)
        for item in [item for item in shop.items() if item.id > cursor.value]:
            shop.pack(item)
            cursor.commit(item.id)
    """,
    "guard_before_wait": """
        if CONDITION:
            return
        job.wait_until("guarded", lambda: CONDITION, timeout=HOURS)
    """,
    "deploy_adds_step": """
        if shop.is_deployed:
            job.step("added", shop.call, "added")
    """,
    "deploy_adds_sleep": """
        if shop.is_deployed:
            job.wait("added", HOURS)
    """,
    "deploy_removes_wait": """
        if not shop.is_deployed:
            job.wait_until("removed", lambda: CONDITION, timeout=HOURS)
    """,
}

CHANGES = ("pay", "cancel", "add_item", "deploy")


@dataclass(frozen=True)
class Program:
    """A job's source, and what happens around it. It is well formed unless it has a `hazard`.

    `changes` gives the hour of each change. With `has_second_job`, a job under the same lock makes them.
    """

    seed: int
    source: str
    changes: dict[str, int]
    hazard: str | None = None
    is_atomic: bool = False
    has_second_job: bool = False

    def changes_at(self, hour):
        return [change for change, at in self.changes.items() if at == hour]

    def __str__(self):
        facts = (f"# {name}: {value}\n" for name, value in vars(self).items() if name != "source")
        return "".join(facts) + self.source


def generate(seed):
    """Return the program of this seed. Every third has a hazard, each in turn."""
    rng = random.Random(seed)
    hazard = None if seed % 3 else list(HAZARDS)[seed // 3 % len(HAZARDS)]
    templates = rng.choices(list((SIMPLE | NESTING | OUTERMOST).values()), k=rng.randint(1, 3))
    if hazard:
        templates.insert(rng.randint(0, len(templates)), HAZARDS[hazard])
    templates += [rng.choice(list(WAITS.values())), SIMPLE["step"]]
    expander = Expander(rng)
    body = "\n".join(map(expander.expand, templates))
    body = re.sub(r'\bf("[^"{]*")', r"\1", body)
    return Program(
        seed,
        source=f"def handle(job, shop, order):\n{indent(body, '    ')}\n",
        changes={change: rng.randrange(5) for change in CHANGES if rng.random() < 0.8},
        hazard=hazard,
        is_atomic=rng.random() < 0.5,
        has_second_job=rng.random() < 0.3,
    )


class Expander:
    """Fills in templates, and nests them up to two levels deep."""

    def __init__(self, rng):
        self._rng = rng
        self._numbers = count(1)

    def expand(self, template, *, keys="", depth=0):
        """Return the template as source. `keys` formats the variables of the enclosing loops."""
        number = next(self._numbers)
        source = dedent(template).strip().replace("@", f"{number}{keys}").replace("$", str(number))
        source = re.sub("|".join(CHOICES), lambda match: self._rng.choice(CHOICES[match[0]]), source)
        if "key$" in template:
            keys += f".{{key{number}}}"
        return re.sub("( *)BLOCK", lambda match: indent(self._write_block(keys, depth + 1), match[1]), source)

    def _write_block(self, keys, depth):
        patterns = SIMPLE | NESTING if depth < 2 else SIMPLE
        templates = self._rng.choices(list(patterns.values()), k=self._rng.choice((1, 1, 2)))
        return "\n".join(self.expand(template, keys=keys, depth=depth) for template in templates)
