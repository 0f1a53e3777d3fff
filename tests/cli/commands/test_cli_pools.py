"""How `work` and `check` read `JOBS_POOLS`. Under the test runner, one worker serves the queues of all pools."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], ["mail", "video"]),
        (["--pool", "video"], ["video"]),
        (["--pool", "video", "--pool", "mail"], ["video", "mail"]),
        (["--queue", "default"], ["default"]),
    ],
)
def test_a_standalone_worker_serves_the_queues_of_the_selected_pools(
    shop: Any, options: list[str], expected: list[str]
) -> None:
    shop.config["JOBS_POOLS"] = '{"mail": {"QUEUE": ["mail"]}, "video": {"queue": "video", "processes": "0-4"}}'
    for queue in ("default", "mail", "video"):
        shop.dispatch(shop.module.Note(queue), queue=queue)

    result = shop.invoke("work", "--stop-when-empty", *options)

    assert result.exit_code == 0, result.output
    assert shop.notes == expected


def test_a_pool_of_another_connection_needs_its_own_command(shop: Any) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"reports": {"driver": "database", "url": f"sqlite:///{shop.folder}/reports.db"}}
    shop.config["JOBS_POOLS"] = {"main": {}, "slow": {"connection": "reports"}}

    default, own = shop.invoke("work", "--once"), shop.invoke("work", "--once", "--pool", "slow")

    assert "Warning: The pool slow uses connection reports, so it needs its own" in default.stderr
    assert "on connection reports" in own.stderr
    assert shop.invoke("work", "--once", "--pool", "main", "--pool", "slow").exit_code == 2


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--pool", "mails"], "Did you mean 'mail'?"),
        (["--pool", "mail", "--queue", "mail"], "Pass either --pool or --queue."),
        (["--balance"], "--balance needs a supervisor"),
    ],
)
def test_conflicting_options_are_usage_errors(shop: Any, options: list[str], message: str) -> None:
    shop.config["JOBS_POOLS"] = {"mail": {}}

    result = shop.invoke("work", "--once", *options)

    assert result.exit_code == 2
    assert message in result.stderr


@pytest.mark.parametrize(
    ("pools", "message"),
    [
        ("redis://:secret@host", "JOBS_POOLS must be a dict of pools, not str."),
        ({"my mail": {}}, "JOBS_POOLS has the name 'my mail'."),
        ({"mail": 3}, "JOBS_POOLS['mail'] must be a dict of settings, not int."),
        ({"mail": {"treads": 3}}, "JOBS_POOLS['mail'] has no setting 'treads'. Did you mean 'threads'?"),
        ({"mail": {"threads": 0}}, "JOBS_POOLS['mail']['threads']: 0 is not in the range"),
        ({"mail": {"processes": "4-2"}}, "JOBS_POOLS['mail']['processes']: '4-2' is not a valid range"),
        ({"mail": {"connection": "redsi"}}, "JOBS_POOLS['mail']: There is no connection 'redsi'"),
        ({"mail": {"total": 3}}, "need a range of processes"),
        ({"mail": {"queue": "a,b", "processes": "2-8", "balance": True}}, "Balancing needs at least 3 processes"),
    ],
)
def test_check_reports_invalid_pools(shop: Any, pools: object, message: str) -> None:
    shop.config["JOBS_POOLS"] = pools

    (finding,) = shop.json("check", "--no-store", exit_code=1)["findings"]

    assert message in finding["problem"]
    assert "secret" not in finding["problem"]


def test_check_compares_a_pools_timeout_with_the_lease(shop: Any) -> None:
    shop.config["JOBS_CONNECTIONS"] = {"database": {"renew": False}}
    shop.config["JOBS_POOLS"] = {"video": {"timeout": "10m"}}

    problems = [finding["problem"] for finding in shop.json("check", "--no-store", exit_code=1)["findings"]]

    assert any(problem.startswith("JOBS_POOLS['video']: --timeout allows a run time of 600 s") for problem in problems)


def test_check_warns_of_a_short_grace_period_and_of_queues_without_a_pool(shop: Any) -> None:
    shop.config["JOBS_POOLS"] = {"video": {"queue": "video", "timeout": timedelta(minutes=10)}}

    short, long = shop.invoke("check", "--no-store"), shop.invoke("check", "--no-store", "--grace", "600")

    assert (short.exit_code, long.exit_code) == (0, 0)
    assert "A job of pool video may run for 600 s, but a shutdown interrupts running jobs after 30 s" in short.stdout
    assert "pool video" not in long.stdout
    assert "uses queue default, which no pool of connection database serves." in long.stdout


def test_keys_that_resemble_the_setting_are_still_accepted(shop: Any) -> None:
    shop.config.update(JOBS_SPOOL="/var/spool", JOBS_POOL={"mail": {}})

    result = shop.invoke("check", "--no-store")

    assert result.exit_code == 0
    assert "JOBS_POOL is not a setting of flask_jobs. Set JOBS_POOLS" in result.stdout


def test_environment_variables_override_the_settings_of_a_pool(caplog, shop: Any) -> None:
    shop.config["JOBS_POOLS"] = {"mail": {"queue": "video"}, "MAIL": {"QUEUE": {"mail": 2, "reports": 1}}}

    result = shop.invoke("work", "--once")

    assert "queues mail, reports." in result.stderr
    assert "uses queue default, which no pool of connection database serves." in caplog.text


POOL_KEYS = "connection queue processes threads balance clear_in jobs_each total timeout tries backoff memory recycle"


@pytest.mark.parametrize("empty", ["", " ", None])
def test_an_empty_setting_selects_the_default(shop: Any, empty: str | None) -> None:
    shop.config["JOBS_POOLS"] = {"main": dict.fromkeys(POOL_KEYS.upper().split(), empty), "unset": empty}

    checked, worked = shop.invoke("check", "--no-store"), shop.invoke("work", "--once")

    assert checked.exit_code == 0, checked.stdout
    assert "on connection database, queues default." in worked.stderr


def test_an_empty_variable_does_not_override_the_setting_of_a_pool(shop: Any) -> None:
    shop.config["JOBS_POOLS"] = {"mail": {"queue": "mail"}, "MAIL": {"QUEUE": ""}}

    assert "queues mail." in shop.invoke("work", "--once").stderr


def test_case_and_surrounding_whitespace_are_ignored_except_for_the_case_of_queues(shop: Any) -> None:
    main = {" Connection ": " DATABASE ", "QUEUE": ' {"Mail": 2} ', "processes": " 2-4\n", "balance": " ON "}
    shop.config["JOBS_POOLS"] = {"main": {**main, "timeout": " 20S "}, "video": ' {"Queue": " video "} '}

    checked, worked = shop.invoke("check", "--no-store"), shop.invoke("work", "--once")

    assert checked.exit_code == 0, checked.stdout
    assert "on connection database, queues Mail, video." in worked.stderr


@pytest.mark.parametrize(
    ("pools", "where"),
    [
        (' {"secret": {"threads": 3}', "JOBS_POOLS"),
        ({"mail": "{'queue': 'secret'}"}, "JOBS_POOLS['mail']"),
        ({"mail": {"queue": '["secret",]'}}, "JOBS_POOLS['mail']['queue']"),
    ],
)
def test_a_json_syntax_error_is_reported_with_its_position(shop: Any, pools: object, where: str) -> None:
    shop.config["JOBS_POOLS"] = pools

    (finding,) = shop.json("check", "--no-store", exit_code=1)["findings"]

    assert finding["problem"].startswith(f"{where} is not valid JSON: ")
    assert "line 1 column" in finding["problem"]
    assert "secret" not in finding["problem"]
