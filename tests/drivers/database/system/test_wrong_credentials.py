"""A wrong user, password or database is reported immediately, and not mistaken for an outage."""

import pytest

from flask_jobs.cli import jobs_cli
from flask_jobs.errors import ConfigurationError
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.faults.app import create_app
from tests.support.faults.support import job

WRONG = [
    pytest.param(POSTGRESQL, {"database": "no_such_shop"}, id="postgresql-database"),
    pytest.param(POSTGRESQL, {"username": "no_such_role"}, id="postgresql-role"),
    pytest.param(MARIADB, {"database": "no_such_shop"}, id="mariadb-database"),
    pytest.param(MARIADB, {"username": "no_such_user"}, id="mariadb-user"),
    pytest.param(MARIADB, {"password": "wrong"}, id="mariadb-password"),
]


@pytest.mark.parametrize(("server", "wrong"), WRONG, indirect=["server"])
def test_a_push_with_wrong_credentials_raises_a_configuration_error(engine, open_driver, wrong):
    driver = open_driver(engine.url.set(**wrong))

    with pytest.raises(ConfigurationError, match="Correct the user, password or database in the url"):
        driver.push([job()])


@pytest.mark.parametrize("command", [["work", "--in-process", "--max-time", "3"], ["status"]], ids=["work", "status"])
@pytest.mark.parametrize(("server", "wrong"), WRONG, indirect=["server"])
def test_a_command_with_wrong_credentials_exits_with_an_error_message(engine, tmp_path, command, wrong):
    url = engine.url.set(**wrong).render_as_string(hide_password=False)
    app = create_app(str(tmp_path), {"JOBS_CONNECTIONS": {"database": {"url": url}}})

    result = app.test_cli_runner().invoke(jobs_cli, command)

    assert result.exit_code == 1
    assert "refused the connection" in result.output
