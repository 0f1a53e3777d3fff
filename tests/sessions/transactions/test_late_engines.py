"""An engine that the library first meets inside one of the app's listeners does not disturb that event."""

import subprocess
import sys

import pytest

# Listeners are installed once per process, so each case needs a new one.
SCRIPT = """
import sys
import sqlalchemy as sa
from flask import Flask
from sqlalchemy import orm
from flask_jobs import Jobs

class Order(orm.declarative_base()):
    __tablename__ = "orders"
    id = sa.Column(sa.Integer, primary_key=True)

Order.metadata.create_all(engine := sa.create_engine("sqlite://"))
audit = orm.scoped_session(orm.sessionmaker(binds={Order: engine}))
Jobs(app := Flask("shop"), session=audit)
sa.event.listen(orm.Session, sys.argv[1], lambda *_: audit.get(Order, 1))
with app.app_context(), orm.Session(engine) as session:
    session.add(Order())
    session.commit()
"""


@pytest.mark.ci
@pytest.mark.parametrize("event", ["after_flush", "after_flush_postexec", "pending_to_persistent"])
def test_a_flush_listener_can_be_the_first_to_use_a_sqlite_engine(event, tmp_path):
    done = subprocess.run([sys.executable, "-c", SCRIPT, event], cwd=tmp_path, capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
