"""Settings as they arrive from environment variables."""

from __future__ import annotations

import datetime as dt
import os
from typing import Any
from unittest import mock
from zoneinfo import ZoneInfo

import pytest
from flask import Flask

from flask_jobs import ConfigurationError, Jobs
from flask_jobs.cli import parameters
from flask_jobs.config import COMMON, KEYS, Config
from flask_jobs.driver.validation import parse_duration
from flask_jobs.drivers import BUILT_IN


def read(environment: dict[str, str] | None = None, jobs: Jobs | None = None, **settings: object) -> Config:
    app = Flask(__name__)
    app.config.update(settings)
    with mock.patch.dict(os.environ, {f"FLASK_JOBS_{key}": text for key, text in (environment or {}).items()}):
        app.config.from_prefixed_env()
        (jobs or Jobs()).init_app(app)
    return app.extensions["flask_jobs"].config


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", 30),
        (" 0.5 ", 0.5),
        ("1h30m", 5_400),
        ("2H", 7_200),
        ("1w", 604_800),
        ("5min", 300),
        ("1 day 2 s", 86_402),
    ],
)
def test_settings_and_command_options_accept_the_same_durations(text: str, seconds: float) -> None:
    assert read(JOBS_LATE_AFTER=text).late_after == parameters.seconds(text) == seconds


@pytest.mark.parametrize("text", ["", "h", "1h30", "-5m", "1 month", "1,5h", "5m ago"])
def test_ambiguous_duration_is_rejected(text: str) -> None:
    assert parse_duration(text) is None


@pytest.mark.parametrize(
    ("key", "text", "value"),
    [
        *(("SIGN", text, False) for text in ("False", " OFF ", "no", "0")),
        *(("MAINTENANCE", text, True) for text in ("True", "on", "Yes\n", "1")),
        ("releases_spend_attempts", "TRUE", True),
        ("MAX_PAYLOAD", " 2_000 ", 2_000),
        ("DEFAULT", " Redis ", "redis"),
        ("STORE", "MEMORY", "memory"),
        ("TRACE", "Parent", "parent"),
        ("TRACE", "False", None),
        ("TIMEZONE", " europe/berlin", "Europe/Berlin"),
        ("BASE_URL", " HTTPS://shop.example/Shop ", "https://shop.example/Shop"),
        ("LATE_AFTER", '{"Mail": "2m", "video": ""}', {"Mail": 120}),
        *(("VERSION", text, text) for text in ("1.10", "12e3456", "1234567", "0012")),
    ],
)
def test_string_setting_is_equivalent_to_its_python_value(key: str, text: str, value: object) -> None:
    setting = f"JOBS_{key.upper()}"

    assert read({key: text}) == read(**{setting: text}) == read(**{setting: value}) != read()


@pytest.mark.parametrize("empty", ["", "  "])
def test_empty_settings_are_treated_as_unset(empty: str) -> None:
    assert read(**dict.fromkeys(KEYS, empty)) == read()


def test_none_is_treated_as_unset_except_that_it_disables_tracing() -> None:
    assert read(**dict.fromkeys(KEYS)) == read(JOBS_TRACE=False)


@pytest.mark.parametrize("driver", BUILT_IN)
def test_empty_options_are_treated_as_unset_except_for_a_broker_prefix(driver: str) -> None:
    empty = dict.fromkeys([*COMMON, *BUILT_IN[driver].keys], "")
    kept = {"prefix": ""} if "store" in empty else {}

    config = read(JOBS_CONNECTIONS={"mail": {"driver": driver, **empty}})

    assert config == read(JOBS_CONNECTIONS={"mail": {"driver": driver, **kept}})
    assert config.connection("mail").options == kept


def test_timezone_setting_accepts_a_tzinfo_object() -> None:
    assert [read(JOBS_TIMEZONE=zone).timezone for zone in (ZoneInfo("Asia/Tokyo"), dt.UTC)] == ["Asia/Tokyo", "UTC"]


def test_upper_case_environment_variables_override_individual_connection_options() -> None:
    texts = {"RETRY_AFTER": "2m", "RENEW": "False", "PREFETCH": "Auto", "KEEP_FAILED": "1w", "WAL": "0", "URL": ""}
    values = {"retry_after": 120, "renew": False, "prefetch": "auto", "keep_failed": 604_800, "wal": False}
    in_code = {"url": "sqlite:////jobs.db", "retry_after": 5, "prefetch": 3}

    config = read(
        {f"CONNECTIONS__DATABASE__{key}": texts[key] for key in texts}, JOBS_CONNECTIONS={"database": in_code}
    )

    assert config == read(JOBS_CONNECTIONS={"database": in_code | values})


def test_upper_case_environment_variables_can_declare_a_connection() -> None:
    texts = {"DRIVER": "RabbitMQ ", "STORE": "Redis", "QUEUE_TYPE": "Classic", "QUEUE": "2030", "CLOCK": "LOCAL"}
    values = {"driver": "rabbitmq", "store": "redis", "queue_type": "classic", "queue": "2030", "clock": "local"}

    config = read({"DEFAULT": "MAIL", **{f"CONNECTIONS__MAIL__{key}": text for key, text in texts.items()}})

    assert config == read(JOBS_DEFAULT="mail", JOBS_CONNECTIONS={"mail": values})


def test_a_connection_declared_in_code_keeps_its_exact_name() -> None:
    config = read(JOBS_DEFAULT="REDIS", JOBS_CONNECTIONS={"REDIS": {"driver": "redis", "queue": "Mail"}})

    assert (config.default, config.connection(None).queue) == ("REDIS", "Mail")
    assert config.connection("redis").queue == "default"


def test_a_third_party_driver_receives_its_own_options_unchanged() -> None:
    def factory(*arguments: Any) -> None: ...

    jobs, options = Jobs(), {"url": "", "apiKey": " 1 ", "durable": "no", "store": None}
    factory.keys = frozenset(options)
    jobs.extend("Acme", factory)

    settings = read(jobs=jobs, JOBS_CONNECTIONS={"acme": {"driver": "Acme", "renew": "no", **options}}).connection(
        "acme"
    )

    assert (settings.options, settings.renew) == (options, False)


@pytest.mark.parametrize("key", ["PER_PAGE", "API_URL", "ENABLED", "DEFAULT_SORT", "STORAGE", "TITLE"])
def test_app_specific_settings_with_the_jobs_prefix_are_ignored(key: str) -> None:
    assert read({key: "20"}) == read()


@pytest.mark.parametrize(
    ("key", "meant"),
    [("SING", "SIGN"), ("CONNECTION", "CONNECTIONS"), ("TIME_ZONE", "TIMEZONE"), ("DEFAULTS", "DEFAULT")],
)
def test_a_misspelled_setting_is_an_error(key: str, meant: str) -> None:
    with pytest.raises(ConfigurationError, match=f"Did you mean 'JOBS_{meant}'"):
        read({key: "x"})
