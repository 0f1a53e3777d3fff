"""Measures the CPU time of one minute of a schedule whose 100,000 rows each have their own timing, on SQLite."""

from __future__ import annotations

import datetime as dt
import random
import time
import zoneinfo

import sqlalchemy as sa
from flask import Flask
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from flask_jobs import Jobs

ROWS = 100_000


class Base(DeclarativeBase):
    """The benchmark's models."""


class Digest(Base):
    """A row with its own timing."""

    __tablename__ = "digests"
    id: Mapped[int] = mapped_column(primary_key=True)
    cron: Mapped[str]
    zone: Mapped[str]


def send(digest: Digest) -> None:
    """Stand in for the job of a row."""


def main() -> None:
    """Print the cost of three consecutive minutes."""
    engine, app = sa.create_engine("sqlite://"), Flask(__name__)
    app.config.update(SECRET_KEY="benchmark", JOBS_DEFAULT="fake")
    jobs = Jobs(app, session=scoped_session(sessionmaker(engine)))
    jobs.model("digest")(Digest)
    Base.metadata.create_all(engine)
    choose, zones = random.Random(1).choice, sorted(zoneinfo.available_timezones())
    crons = (f"{choose(range(60))} {choose(range(24))} * * {choose(['*', 'mon-fri', '1,3'])}" for _ in range(ROWS))
    with engine.begin() as connection:
        connection.execute(sa.insert(Digest), [{"cron": cron, "zone": choose(zones)} for cron in crons])
    with app.app_context(), jobs.fake() as queue:
        queue.travel(dt.datetime(2040, 1, 2, tzinfo=dt.UTC))
        jobs.schedule(Digest.cron, timezone=Digest.zone, for_each=Digest, job=jobs.task("send")(send))
        for _ in range(3):
            start, before = time.process_time(), len(queue.pushed())
            queue.travel(60)
            print(f"{time.process_time() - start:.2f} CPU seconds for {len(queue.pushed()) - before} jobs")


if __name__ == "__main__":
    main()
