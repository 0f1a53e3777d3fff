"""Programs that show the values of a job's rows after it takes a database lock, with the default configuration.

The job gets two documents at revision 1. Another connection changes both to revision 2 just before the lock.
"""

from itertools import product

import sqlalchemy as sa
from application import app, db, jobs
from statements import fetch, run

session = db.session


@jobs.model("document")
class Document(db.Model):
    __tablename__ = "documents"

    id = db.Column(db.Integer, primary_key=True, autoincrement=False)
    revision = db.Column(db.Integer, nullable=False)
    title = db.Column(db.String(20), nullable=False)


ON_ALL_DATABASES = {
    "none": lambda: fetch(sa.select(Document)),
    "get": lambda: session.get(Document, 1, with_for_update=True),
    "refresh": lambda: session.refresh(session.get(Document, 1), with_for_update=True),
    "instance": lambda: fetch(sa.select(Document).filter_by(id=1).with_for_update()),
    "column": lambda: fetch(sa.select(Document.revision).filter_by(id=1).with_for_update()),
    "no row": lambda: fetch(sa.select(Document).filter_by(id=9).with_for_update()),
}
ON_SERVERS = {**ON_ALL_DATABASES, "text": lambda: fetch("SELECT * FROM documents WHERE id = 1 FOR UPDATE")}

LOCKS = {
    "sqlite": {**ON_ALL_DATABASES, "table": lambda: run("BEGIN IMMEDIATE")},
    "postgresql": {
        **ON_SERVERS,
        "table": lambda: run("LOCK TABLE documents"),
        "advisory": lambda: fetch("SELECT pg_advisory_xact_lock(1)"),
    },
    "mariadb": ON_SERVERS,
}

_results = []


@jobs.task("lock", queue="locks", max_attempts=1)
def take_lock(first, second, lock, change):
    with db.engine.begin() as editor:
        editor.execute(sa.update(Document).values(revision=2))
    if change == "pending":
        first.title = "changed"
    with session.no_autoflush:
        LOCKS[db.engine.name][lock]()
        _results.append({"first": first.revision, "second": second.revision, "title": first.title})
    session.rollback()


def run_programs():
    """Yield each program and its result."""
    with app.app_context():
        locks = LOCKS[db.engine.name]
    for lock, change in product(locks, ("none", "pending")):
        with app.app_context():
            session.execute(sa.delete(Document))
            documents = [Document(id=number, revision=1, title="draft") for number in (1, 2)]
            session.add_all(documents)
            session.commit()
            jobs.dispatch(take_lock(*documents, lock, change))
            session.commit()
        with app.app_context():
            finished = jobs.work_one("locks")
        assert _results, finished.settlement
        yield {"lock": lock, "change": change}, _results.pop()
