"""Connection URLs as hosting providers and users write them."""

from __future__ import annotations

import sys
import traceback

import pytest
import sqlalchemy as sa
from flask import Flask

from flask_jobs import ConfigurationError, Jobs
from flask_jobs.cli import jobs_cli
from flask_jobs.config import COMMON, KEYS
from flask_jobs.driver import Driver

MISPLACED = "redis://shop:hunter/sesame@127.0.0.1/0"


def create_driver(**settings: object) -> Driver:
    """Create the driver of the default connection, without connecting."""
    app = Flask(__name__)
    app.config.update(settings)
    jobs = Jobs(app)
    with app.app_context():
        driver = jobs.driver()
    driver.close()
    return driver


def settings_for(url: str | sa.URL) -> dict[str, object]:
    options = {"driver": "redis" if str(url).startswith(("redis", "unix")) else "database", "url": url}
    if str(url).startswith("amqp"):
        options |= {"driver": "rabbitmq", "store": "redis"}
    return {"JOBS_DEFAULT": "main", "JOBS_CONNECTIONS": {"main": options}}


def assert_refused_without_password(settings: dict[str, object], match: str | None = None) -> None:
    with pytest.raises(ConfigurationError, match=match) as refused:
        create_driver(**settings)
    printed = "".join(traceback.format_exception(refused.value, limit=0))
    assert not [part for part in ("hunter", "sesame", "4711") if part in printed]


@pytest.mark.parametrize("scheme", ["postgres", " Postgres", "postgres+psycopg"])
def test_postgres_scheme_is_an_alias_for_postgresql(scheme: str) -> None:
    url = create_driver(**settings_for(f"{scheme}://shop:a/b@127.0.0.1/shop")).engine.url

    assert (url.drivername, url.password, url.database) == ("postgresql+psycopg", "a/b", "shop")


@pytest.mark.parametrize("scheme", ["redis", "rediss+cluster", "redis+sentinel", "amqp"])
def test_unescaped_password_is_rejected_without_being_leaked(scheme: str) -> None:
    passwords = ["hunter/sesame", "4711/sesame", "4711#sesame", "4711?sesame", "hunter?sesame=", "hunter@sesame/4711"]
    for password in [*passwords, "hunter℀sesame", "hunter[sesame"]:
        assert_refused_without_password(settings_for(f"{scheme}://shop:{password}@127.0.0.1:1/0"), "percent-encode")


@pytest.mark.parametrize(
    "password", ["hunter@sesame", "hunter@sesame/4711", "4711@hunter:sesame", "hunter@sesame?4711"]
)
def test_unescaped_database_password_is_rejected_without_being_leaked(password: str) -> None:
    assert_refused_without_password(settings_for(f"postgresql://shop:{password}@127.0.0.1/shop"), "percent-encode")


@pytest.mark.parametrize(
    "url",
    [
        "redis://shop:a@b@127.0.0.1:1/0",
        "redis://127.0.0.1:1/0?password=a@b",
        "redis+sentinel://shop:a%2Fb@127.0.0.1:1,127.0.0.1:2/main/0?sentinel_password=a@b",
        "redis+cluster://shop:secret@127.0.0.1:1,[::1]:2",
        "amqp://127.0.0.1:5672/shop@eu",
        "unix:///run/redis@shop/redis.sock",
        "amqp://shop:secret@127.0.0.1/shop@eu",
        "postgresql://shop@eu:secret@127.0.0.1/shop?application_name=a@b",
    ],
)
def test_an_unambiguous_at_sign_in_a_url_is_accepted(url: str) -> None:
    assert isinstance(create_driver(**settings_for(url)), Driver)


@pytest.mark.parametrize("scheme", ["redis", "redis+cluster", "redis+sentinel", "amqp", "postgresql"])
def test_password_is_not_leaked_if_the_url_has_no_at_sign(scheme: str) -> None:
    assert_refused_without_password(settings_for(f"{scheme}://shop:hunter127.0.0.1:1/0"))


@pytest.fixture
def sqs_settings(monkeypatch, tmp_path):
    """Return a function that builds the settings for an SQS endpoint."""
    pytest.importorskip("boto3")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    sqs = {"driver": "sqs", "store": "database", "region": "eu-west-1"}
    store = {"url": f"sqlite:///{tmp_path / 'jobs.sqlite'}"}
    return lambda url: {"JOBS_DEFAULT": "sqs", "JOBS_CONNECTIONS": {"sqs": {**sqs, "endpoint": url}, "database": store}}


@pytest.mark.parametrize(
    "start", ["", "shop:hunter@", "sqs://shop:hunter@", "http://a:4711/sesame@", "http://a:hunter"]
)
def test_the_error_for_an_invalid_sqs_endpoint_does_not_leak_the_password(sqs_settings, start: str) -> None:
    assert_refused_without_password(sqs_settings(f"{start}127.0.0.1:1"), "'endpoint'")


def test_an_unreachable_sqs_endpoint_is_reported_without_its_password(sqs_settings) -> None:
    app = Flask(__name__)
    app.config.update(sqs_settings("http://shop:hunter@127.0.0.1:1"), SECRET_KEY="test")
    jobs = Jobs(app)

    output = app.test_cli_runner().invoke(jobs_cli, ["check"]).output
    with app.app_context():
        jobs.driver().close()

    assert "http://127.0.0.1:1" in output
    assert "hunter" not in output


def test_url_under_the_wrong_config_key_does_not_leak_its_password() -> None:
    # Only `work` and `check` validate pools. An invalid alert URL is a warning, which `test_webhook.py` checks.
    for key in set(KEYS) - {"JOBS_VERSION", "JOBS_POOLS", "JOBS_ALERT_URL"}:
        assert_refused_without_password({key: MISPLACED})
    for key in [*COMMON, "driver"]:
        assert_refused_without_password({"JOBS_CONNECTIONS": {"database": {key: MISPLACED}}})


def test_a_password_in_the_query_is_not_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pymysql", None)

    assert_refused_without_password(settings_for("mysql://shop@127.0.0.1/shop?password=hunter"), "not installed")
