"""Turns the commands in a finding's advice into buttons and links.

A command is replaced only if the dashboard has an equivalent for all of its arguments. Any other stays as it is.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass

from ..driver.validation import normalized_id
from ..operations.findings import Finding

_COMMAND = re.compile(r"(?P<lead> with |\b[Rr]un )?`flask jobs (?P<arguments>[^`]+)`")

# The options that take no value.
_FLAGS = {"--run-now", "--by-cause"}

# What replaces the word before a command, so that the sentence suits a link or a button.
_BEFORE_LINK = {" with ": " on ", "run ": "open ", "Run ": "Open "}
_BEFORE_BUTTON = {"run ": "use ", "Run ": "Use "}


@dataclass(frozen=True, slots=True)
class AdviceControl:
    """A link or a button. `values` are the link's URL parameters, or the button's form fields."""

    label: str
    endpoint: str
    values: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Advice:
    """Advice as text and links, and the buttons that carry it out. Each control is paired with its connection."""

    parts: list[str | tuple[AdviceControl, str | None]]
    buttons: list[tuple[AdviceControl, str | None]]


def present_advice(finding: Finding, *, may_act: bool, connection: str | None) -> Advice:
    """Return the finding's advice for a page about `connection`. It has buttons only if the user `may_act`."""
    advice = Advice([], [])
    position = 0
    for command in _COMMAND.finditer(finding.advice):
        advice.parts.append(finding.advice[position : command.start()])
        position = command.end()
        lead = command["lead"] or ""
        words, options = _parse(command["arguments"])
        target = options.pop("connection", finding.connection or connection)
        button = _find_button(words, options, finding.subject or "")
        if button and may_act:
            advice.buttons.append((button, target))
        if button and lead == " with ":
            continue  # "Stop it" is a complete sentence
        if button and may_act:
            advice.parts.append(f"{_BEFORE_BUTTON.get(lead, '')}“{button.label}”")
        elif link := _find_link(words, options):
            advice.parts.extend([_BEFORE_LINK.get(lead, ""), (link, target)])
        else:
            advice.parts.append(command[0])
    advice.parts.append(finding.advice[position:])
    return advice


def _parse(arguments: str) -> tuple[list[str], dict[str, str]]:
    """Split a command into its words, which include flags, and its options."""
    try:
        tokens = iter(shlex.split(arguments))
    except ValueError:
        return [], {}
    words = []
    options = {}
    for token in tokens:
        if token.startswith("--") and token not in _FLAGS:
            name, _, value = token[2:].partition("=")
            options[name] = value or next(tokens, "")
        else:
            words.append(token)
    return words, options


def _find_button(words: list[str], options: Mapping[str, str], subject: str) -> AdviceControl | None:
    # A search matches part of a name, so a button for --name would affect more jobs than the command.
    if words == ["retries", "--run-now"] and options.keys() <= {"queue", "cause"}:
        return AdviceControl("Run retries now", "run_retries", _as_filters(options))
    if options:
        return None
    match words:
        case ["stop" | "retry" | "forget" | "cancel" as action, *ids] if len(ids) <= 1:
            job_id = normalized_id(ids[0] if ids else subject)
            label = "Delete job" if action == "forget" else f"{action.capitalize()} job"
            return AdviceControl(label, action, {"id": job_id}) if job_id else None
        case ["run-now", delayed_id] if normalized_id(delayed_id):
            return AdviceControl("Run now", "promote", {"id": delayed_id})
        case ["resume", queue]:
            return AdviceControl("Resume queue", "resume", {"queue": queue})
        case ["schedules", "run" | "pause" | "resume" as action, name]:
            return AdviceControl(f"{action.capitalize()} schedule", f"{action}_schedule", {"name": name})
    return None


def _find_link(words: list[str], options: Mapping[str, str]) -> AdviceControl | None:
    if not options.keys() <= {"queue", "name", "cause", "state"}:
        return None
    match words:
        case ["show" | "explain", job_id] if normalized_id(job_id):
            return AdviceControl("the job's page", "job", {"job_id": job_id})
        case ["list"]:
            return AdviceControl("the Jobs page", "jobs", _as_filters(options))
        case ["failed"] | ["failed", "--by-cause"]:
            return AdviceControl("the Failures page", "failures", _as_filters(options))
        case ["retries" | "locks" | "workers" | "schedules" | "batches" as page]:
            return AdviceControl(f"the {page.capitalize()} page", page, _as_filters(options))
        # These commands leave the choice of a worker or job to the user.
        case ["workers", "resume", "HOST"]:
            return AdviceControl("the Workers page", "workers", {})
        case ["stop"]:
            return AdviceControl("the Jobs page", "jobs", {"state": "running"})
    return None


def _as_filters(options: Mapping[str, str]) -> dict[str, str]:
    """Translate a command's filters to those of a page."""
    filters = dict(options)
    terms = [f"{name}:{filters.pop(name)}" for name in ("queue", "name") if name in filters]
    return {**filters, "q": " ".join(terms)} if terms else filters
