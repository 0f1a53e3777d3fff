"""A worker replaces a closed idle connection, even if a `checkin` listener has left a transaction open on it."""

import subprocess
import sys
import time

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_jobs import Jobs
from flask_jobs.cli import jobs_cli

app = Flask(__name__)
app.secret_key = "secret"
app.config.from_prefixed_env()
db = SQLAlchemy(app)
jobs = Jobs(app)


def reset_role(connection, entry):
    if connection is not None:
        with connection.cursor() as cursor:
            cursor.execute("RESET ROLE")


def terminate(backend):
    engine = sa.create_engine(db.engine.url, poolclass=sa.NullPool)
    with engine.connect() as connection:
        assert connection.scalar(sa.select(sa.func.pg_terminate_backend(backend, 30_000)))


@jobs.task("render", max_attempts=1)
def render():
    sa.event.listen(db.engine, "checkin", reset_role)
    backend = db.session.scalar(sa.select(sa.func.pg_backend_pid()))
    db.session.commit()
    sa.event.remove(db.engine, "checkin", reset_role)
    terminate(backend)
    time.sleep(1.5)  # only a connection that has been idle for a second is tested
    print("queried again:", db.session.scalar(sa.select(1)), flush=True)


if __name__ == "__main__":
    assert app.test_cli_runner().invoke(jobs_cli, ["init-db"]).exit_code == 0
    with app.app_context():
        jobs.dispatch(render())
    subprocess.run([sys.executable, "-m", "flask", "--app", __file__, "jobs", "work", "--once"], check=True)
