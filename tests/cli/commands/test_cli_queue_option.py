"""The `--queue` option of every command that has one."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import click
import pytest

from flask_jobs.cli import jobs_cli

QUEUES = ("a", "b", "c")
WARNING = "Warning: --queue is repeated, and only the last one (b) is used."


def queued(shop: Any) -> None:
    for queue in QUEUES:
        shop.dispatch(shop.module.Note(queue), queue=queue)


def delayed(shop: Any) -> None:
    for queue in QUEUES:
        shop.dispatch(shop.module.Note(queue), queue=queue, delay=600)


def finished(shop: Any) -> None:
    queued(shop)
    shop.work("--queue", ",".join(QUEUES))


def failed(shop: Any) -> None:
    for queue in QUEUES:
        shop.fail(queue=queue)


def retrying(shop: Any) -> None:
    for queue in QUEUES:
        shop.dispatch(shop.module.Boom(), queue=queue)
    shop.work("--queue", ",".join(QUEUES), "--tries", "2", "--backoff", "600")


def tagged(shop: Any) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(shop.module.Note, "tags", lambda job: ["vip"])
        queued(shop)


def queues_in(document: Any) -> set[str]:
    (jobs,) = (value for value in document.values() if isinstance(value, list))
    return {job["queue"] for job in jobs}


def listed(shop: Any, output: str) -> set[str]:
    return queues_in(json.loads(output))


def ready(shop: Any, output: str) -> set[str]:
    return queues_in(shop.json("list", "--state", "ready"))


def no_longer_queued(shop: Any, output: str) -> set[str]:
    return {*QUEUES} - queues_in(shop.json("list"))


def no_longer_failed(shop: Any, output: str) -> set[str]:
    return {*QUEUES} - queues_in(shop.json("failed"))


class Case(NamedTuple):
    """A command line, what it needs in each queue, and how to tell which queues it has selected."""

    command: str
    prepare: Callable[[Any], None]
    selected: Callable[[Any, str], set[str]]


FILTERS = [
    Case("work --in-process --stop-when-empty", queued, no_longer_queued),
    Case("list", queued, listed),
    Case("list --state finished", finished, listed),
    Case("list --tag vip", tagged, listed),
    Case("failed", failed, listed),
    Case("retry", failed, ready),
    Case("flush --force", failed, no_longer_failed),
    Case("clear --force", queued, no_longer_queued),
    Case("run-now --all", delayed, ready),
    Case("retries", retrying, listed),
    Case("retries --run-now", retrying, ready),
]
CASES = [*FILTERS, Case("dispatch shop.write --field text=x", lambda shop: None, ready)]


def find_commands(group: click.Group) -> Iterator[tuple[str, click.Command]]:
    for name, command in group.commands.items():
        yield name, command
        if isinstance(command, click.Group):
            yield from ((f"{name} {inner}", each) for inner, each in find_commands(command))


def test_the_table_has_every_command_with_the_option() -> None:
    found = {name for name, command in find_commands(jobs_cli) if any("--queue" in one.opts for one in command.params)}

    assert found == {case.command.split()[0] for case in CASES}  # `serve` borrows the option; see test_serve.py


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.command)
def test_a_repeated_option_selects_the_last_queue_and_warns_on_stderr(shop: Any, case: Case) -> None:
    case.prepare(shop)

    result = shop.invoke(*case.command.split(), "--queue", "a", "--queue=b", "--json")

    assert result.exit_code == 0
    assert result.stderr.count(WARNING) == 1
    assert ("commas" in result.stderr) is (case in FILTERS)
    assert "Warning" not in result.stdout
    assert case.selected(shop, result.stdout) == {"b"}


@pytest.mark.parametrize("case", FILTERS, ids=lambda case: case.command)
def test_a_filter_takes_several_queues(shop: Any, case: Case) -> None:
    case.prepare(shop)

    result = shop.invoke(*case.command.split(), "--queue", "c, a,c", "--json")

    assert result.exit_code == 0
    assert "repeated" not in result.stderr
    assert case.selected(shop, result.stdout) == {"a", "c"}


@pytest.mark.parametrize(
    ("arguments", "warns"),
    [
        (["--queue", "not valid", "--queue", "b"], True),
        (["--queue", "b", "--queue", "b"], False),
        (["--name", "--queue", "--queue", "b"], False),
    ],
)
def test_only_a_value_that_is_dropped_causes_a_warning(shop: Any, arguments: list[str], warns: bool) -> None:
    result = shop.invoke("failed", *arguments)

    assert (result.exit_code, WARNING in result.stderr) == (0, warns)


def test_failed_jobs_of_several_queues_are_paginated_newest_first(shop: Any) -> None:
    ids = [shop.fail(queue=queue)[0] for queue in "abcaab"]

    first = shop.json("failed", "--queue", "a,b", "--limit", "3")["failed"]
    second = shop.json("failed", "--queue", "a,b", "--before", str(first[-1]["position"]))["failed"]

    assert [job["id"] for job in first] == [ids[5], ids[4], ids[3]]
    assert [job["id"] for job in second] == [ids[1], ids[0]]


@pytest.mark.parametrize(
    ("command", "prepare", "key"), [("flush --force", failed, "flushed"), ("run-now --all", delayed, "promoted")]
)
def test_the_count_covers_all_queues(shop: Any, command: str, prepare: Callable[[Any], None], key: str) -> None:
    prepare(shop)

    assert shop.json(*command.split(), "--queue", "a,b")[key] == 2


@pytest.mark.ci
@pytest.mark.usefixtures("running_clock")
def test_worker_processes_do_not_repeat_the_warning(shop: Any) -> None:
    queued(shop)

    result = shop.flask("work", "--queue", "a", "--queue", "b", "--no-preload", "--stop-when-empty", "--json")

    assert result.stderr.count(WARNING) == 1
    assert [json.loads(line) for line in result.stdout.splitlines()]
    assert shop.notes == ["b"]
