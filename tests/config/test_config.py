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


def test_default_connection_is_the_database() -> None:
    settings = read().connection(None)

    assert (settings.name, settings.driver, settings.queue) == ("database", "database", "default")
    assert (settings.retry_after, settings.renew, settings.after_commit) == (90.0, True, True)


def test_connection_settings_are_merged_over_the_defaults() -> None:
    settings = read(JOBS_CONNECTIONS={"database": {"queue": "mail"}}).connection("database")

    assert settings.queue == "mail"
    assert settings.options == {"url": None}


def test_unrelated_config_keys_are_ignored() -> None:
    assert read(SECRET_KEY="x", JOBS="mine").default == "database"


def test_cli_options_loaded_from_the_environment_are_ignored() -> None:
    context = click.Context(jobs_cli)
    options = {
        f"JOBS_{name}_{option.name}".upper().replace("-", "_"): "1"
        for name in jobs_cli.list_commands(context)
        for option in jobs_cli.get_command(context, name).params
    }

    assert read(**options) == read()


@pytest.mark.parametrize("name", ["", "a b", "-x", "à,b"])
def test_connection_name_may_be_any_valid_command_line_argument(name: str) -> None:
    assert read(JOBS_CONNECTIONS={name: {"driver": "sync"}}).connection(name).name == name


@pytest.mark.parametrize(
    ("settings", "message"),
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
def test_the_error_for_an_invalid_setting_names_the_key(settings: dict[str, object], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        read(**settings)


@pytest.mark.parametrize("value", [True, False])
def test_maintenance_accepts_a_boolean(value: bool) -> None:
    assert read(JOBS_MAINTENANCE=value).maintenance() is value


def test_maintenance_is_off_by_default() -> None:
    assert read().maintenance() is False


def test_maintenance_function_is_called_each_time() -> None:
    results = iter([True, False])

    maintenance = read(JOBS_MAINTENANCE=lambda: next(results)).maintenance

    assert [maintenance(), maintenance()] == [True, False]


def test_maintenance_function_may_have_optional_arguments(tmp_path: Path) -> None:
    def closed(flag: Path = tmp_path / "closed") -> bool:
        return flag.exists()

    assert read(JOBS_MAINTENANCE=closed).maintenance() is False
    assert read(JOBS_MAINTENANCE=tmp_path.exists).maintenance() is True


def test_maintenance_function_error_propagates() -> None:
    def closed() -> bool:
        raise OSError("the flag cannot be read")

    maintenance = read(JOBS_MAINTENANCE=closed).maintenance

    with pytest.raises(OSError, match="the flag cannot be read"):
        maintenance()


def test_the_error_for_an_unknown_connection_lists_the_known_connections() -> None:
    with pytest.raises(InvalidArgument, match="no connection 'redsi'; the choices are database, redis, sync"):
        read().connection("redsi")


def test_changing_the_driver_of_a_builtin_connection_drops_its_defaults() -> None:
    settings = read(JOBS_CONNECTIONS={"database": {"driver": "sync"}}).connection("database")

    assert settings.options == {}


def test_late_after_can_be_set_per_queue() -> None:
    config = read(JOBS_LATE_AFTER={"mail": 30})

    assert [config.queue_is_late_after(queue) for queue in ("mail", "video")] == [30, 300]
    assert read(JOBS_LATE_AFTER=60).queue_is_late_after("mail") == 60
