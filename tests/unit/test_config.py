from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import click
import pytest

from flask_jobs import config
from flask_jobs.cli import jobs_cli
from flask_jobs.errors import ConfigurationError, InvalidArgument


def keys_of(driver: str) -> Collection[str]:
    known = {"database": {"url", "engine"}, "redis": {"url"}, "sync": set(), "fake": set()}
    if driver not in known:
        raise ConfigurationError(f"There is no driver {driver!r}.")
    return known[driver]


def read(**settings: object) -> config.Config:
    return config.read(settings, keys_of)


async def later() -> bool:
    return True


def test_without_configuration_jobs_live_in_the_database() -> None:
    settings = read().connection(None)

    assert (settings.name, settings.driver, settings.queue) == ("database", "database", "default")
    assert (settings.retry_after, settings.renew, settings.after_commit) == (90.0, True, True)


def test_a_given_connection_is_merged_over_its_default_key_by_key() -> None:
    settings = read(JOBS_CONNECTIONS={"database": {"queue": "mail"}}).connection("database")

    assert settings.queue == "mail"
    assert settings.options == {"url": None}


def test_other_keys_of_the_app_are_none_of_our_business() -> None:
    assert read(SECRET_KEY="x", JOBS="mine").default == "database"


def test_options_of_commands_that_the_environment_brings_into_the_apps_settings_are_left_alone() -> None:
    context = click.Context(jobs_cli)
    options = {
        f"JOBS_{name}_{option.name}".upper().replace("-", "_"): "1"
        for name in jobs_cli.list_commands(context)
        for option in jobs_cli.get_command(context, name).params
    }

    assert read(**options) == read()


@pytest.mark.parametrize("name", ["", "a b", "-x", "à,b"])
def test_a_connection_keeps_any_name_that_a_command_can_give(name: str) -> None:
    assert read(JOBS_CONNECTIONS={name: {"driver": "sync"}}).connection(name).name == name


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"JOBS_CONECTIONS": {}}, "Did you mean 'JOBS_CONNECTIONS'"),
        ({"JOBS_DEFAULT": "redsi"}, "JOBS_DEFAULT names the connection 'redsi'"),
        ({"JOBS_CONNECTIONS": []}, "JOBS_CONNECTIONS must be a dict"),
        ({"JOBS_CONNECTIONS": {1: {"driver": "sync"}}}, "the name 1, which cannot be passed to --connection"),
        ({"JOBS_CONNECTIONS": {"a\0b": {"driver": "sync"}}}, "Use a string without NUL characters"),
        ({"JOBS_CONNECTIONS": {"database": "sqlite://"}}, r"JOBS_CONNECTIONS\['database'\] must be a dict"),
        ({"JOBS_CONNECTIONS": {"database": {"ulr": "x"}}}, "no setting 'ulr'. Did you mean 'url'"),
        ({"JOBS_CONNECTIONS": {"mail": {}}}, r"JOBS_CONNECTIONS\['mail'\] needs a \"driver\""),
        ({"JOBS_CONNECTIONS": {"databaze": {}}}, r"needs a \"driver\".* Did you mean 'database'\?"),
        ({"JOBS_CONNECTIONS": {"database": {"prefetch": 0}}}, r"\['prefetch'\] must be \"auto\" or the number of"),
        ({"JOBS_CONNECTIONS": {"database": {"prefetch": True}}}, r"\['prefetch'\] must be"),
        ({"JOBS_CONNECTIONS": {"database": {"prefetch": "all"}}}, r"\['prefetch'\] must be"),
        ({"JOBS_CONNECTIONS": {"mail": {"driver": "smoke"}}}, r"\['driver'\]: There is no driver 'smoke'"),
        ({"JOBS_CONNECTIONS": {"database": {"retry_after": -1}}}, r"\['retry_after'\] must be a finite number"),
        ({"JOBS_CONNECTIONS": {"database": {"retry_after": 0}}}, r"\['retry_after'\] must be more than 0"),
        ({"JOBS_CONNECTIONS": {"database": {"retry_after": float("nan")}}}, r"\['retry_after'\]"),
        ({"JOBS_CONNECTIONS": {"database": {"renew": "maybe"}}}, r"\['renew'\] must be True or False"),
        ({"JOBS_CONNECTIONS": {"database": {"queue": "a b"}}}, r"\['queue'\]: 'a b' is not a valid queue name"),
        ({"JOBS_CONNECTIONS": {"database": {"clock": "sun"}}}, r"\['clock'\] must be"),
        ({"JOBS_STORE": "sync"}, "JOBS_STORE names the store 'sync'"),
        ({"JOBS_SIGN": 2}, "JOBS_SIGN must be True or False"),
        ({"JOBS_MAX_PAYLOAD": "1MB"}, "JOBS_MAX_PAYLOAD must be a whole number"),
        ({"JOBS_BASE_URL": "shop.example"}, "JOBS_BASE_URL must be a URL like"),
        ({"JOBS_BASE_URL": "https://"}, "JOBS_BASE_URL must be a URL like"),
        ({"JOBS_BASE_URL": "https:///shop"}, "JOBS_BASE_URL must be a URL like"),
        ({"JOBS_BASE_URL": "http://[::1"}, "JOBS_BASE_URL must be a URL like"),
        ({"JOBS_BASE_URL": "ftp://shop.example"}, "JOBS_BASE_URL must be a URL like"),
        ({"JOBS_MAINTENANCE": 2}, "JOBS_MAINTENANCE must be True, False, or a plain function"),
        ({"JOBS_MAINTENANCE": "soon"}, "JOBS_MAINTENANCE must be"),
        ({"JOBS_MAINTENANCE": lambda app: True}, "JOBS_MAINTENANCE must be"),
        ({"JOBS_MAINTENANCE": later}, "JOBS_MAINTENANCE must be"),
        ({"JOBS_TIMEZONE": "Berlin"}, "JOBS_TIMEZONE: There is no time zone 'Berlin'. Did you mean 'Europe/Berlin'"),
        ({"JOBS_BASE_URL": 7}, "JOBS_BASE_URL must be a URL like"),
        ({"JOBS_LATE_AFTER": "5 months"}, "JOBS_LATE_AFTER must be a number of seconds"),
        ({"JOBS_LATE_AFTER": {"mail": -1}}, r"JOBS_LATE_AFTER\['mail'\] must be a finite number"),
    ],
)
def test_what_cannot_work_is_refused_and_the_key_is_named(settings: dict[str, object], said: str) -> None:
    with pytest.raises(ConfigurationError, match=said):
        read(**settings)


@pytest.mark.parametrize("value", [True, False])
def test_maintenance_can_be_said_once(value: bool) -> None:
    assert read(JOBS_MAINTENANCE=value).maintenance() is value


def test_without_configuration_there_is_no_maintenance() -> None:
    assert read().maintenance() is False


def test_maintenance_is_asked_again_each_time() -> None:
    answers = iter([True, False])

    maintenance = read(JOBS_MAINTENANCE=lambda: next(answers)).maintenance

    assert [maintenance(), maintenance()] == [True, False]


def test_a_function_for_maintenance_may_have_optional_arguments(tmp_path: Path) -> None:
    def closed(flag: Path = tmp_path / "closed") -> bool:
        return flag.exists()

    assert read(JOBS_MAINTENANCE=closed).maintenance() is False
    assert read(JOBS_MAINTENANCE=tmp_path.exists).maintenance() is True


def test_an_error_of_a_function_for_maintenance_reaches_the_caller() -> None:
    def closed() -> bool:
        raise OSError("the flag cannot be read")

    maintenance = read(JOBS_MAINTENANCE=closed).maintenance

    with pytest.raises(OSError, match="the flag cannot be read"):
        maintenance()


def test_an_unknown_connection_is_named_with_the_known_ones() -> None:
    with pytest.raises(InvalidArgument, match="no connection 'redsi'; the choices are database, redis, sync"):
        read().connection("redsi")


def test_another_driver_under_a_known_name_inherits_no_keys_of_the_old_one() -> None:
    settings = read(JOBS_CONNECTIONS={"database": {"driver": "sync"}}).connection("database")

    assert settings.options == {}


def test_a_queue_may_have_a_limit_of_its_own_after_which_it_is_late() -> None:
    config = read(JOBS_LATE_AFTER={"mail": 30})

    assert [config.queue_is_late_after(queue) for queue in ("mail", "video")] == [30, 300]
    assert read(JOBS_LATE_AFTER=60).queue_is_late_after("mail") == 60
