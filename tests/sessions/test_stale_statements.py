"""A migration of the app's tables costs no attempt, although psycopg has prepared the queries that read the rows."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from flask_jobs import WithoutOverlapping
from tests.support.prefetching import prefetching_worker
from tests.support.stores import on

pytestmark = on("postgresql")


class Library(DeclarativeBase):
    pass


class Book(Library):
    __tablename__ = "books"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str] = mapped_column(sa.String(80), default="Emma")
    shelf_id: Mapped[int | None] = mapped_column(sa.ForeignKey("shelves.id"))


class Shelf(Library):
    __tablename__ = "shelves"
    id: Mapped[int] = mapped_column(primary_key=True)
    books: Mapped[list[Book]] = relationship(lazy="selectin")


WIDEN = "ALTER TABLE books ALTER title TYPE varchar(200)"
ROWS = {"plain": Book, "eager": lambda: Shelf(books=[Book()])}


@pytest.fixture
def engine_options():
    return {}


@pytest.fixture
def shop(open_store, engine_options):
    shop = open_store(SQLALCHEMY_ENGINE_OPTIONS={"connect_args": {"prepare_threshold": 0}, **engine_options})
    shop.jobs.model("book")(Book)
    shop.jobs.model("shelf")(Shelf)
    Library.metadata.create_all(shop.engine)
    yield shop
    shop.session.close()
    Library.metadata.drop_all(shop.engine)


def migrate(shop, statement):
    with sa.create_engine(shop.url, poolclass=sa.NullPool).begin() as owner:
        owner.exec_driver_sql(statement)


def assert_jobs_survive(shop, body=lambda row: None, *, make_row=Book, migration=WIDEN, at_once=1, **options):
    """Run six jobs, migrate, and run six more. Each has a single attempt."""
    task = shop.jobs.task("read", max_attempts=1, **options)(body)
    shop.session.add_all(rows := [make_row() for _ in range(12)])
    shop.session.flush()
    shop.jobs.dispatch_many(map(task, rows))
    shop.session.commit()
    with prefetching_worker(shop.app) as worker:
        for index in range(12):
            if index == 6:
                migrate(shop, migration)
            if index % at_once == 0:
                worker.fetch(limit=at_once)
            worker.run_next().assert_done()


@pytest.mark.parametrize("row", ROWS)
@pytest.mark.parametrize("at_once", [1, 2])
def test_rows_are_loaded_after_a_column_was_widened(shop, row, at_once):
    assert_jobs_survive(shop, make_row=ROWS[row], at_once=at_once)


def test_rows_are_loaded_after_their_key_was_retyped(shop):
    assert_jobs_survive(shop, migration="ALTER TABLE books ALTER id TYPE bigint")


@pytest.mark.parametrize("row", ROWS)
@pytest.mark.parametrize("engine_options", [{"isolation_level": "REPEATABLE READ"}, {"isolation_level": "AUTOCOMMIT"}])
def test_rows_are_loaded_at_any_isolation_level(shop, row):
    assert_jobs_survive(shop, make_row=ROWS[row])


@pytest.mark.parametrize("row", ROWS)
def test_rows_are_reloaded_under_the_lock_of_a_middleware(shop, row):
    class MigrateBeforeTheLock:
        def handle(self, job, call_next):
            migrate(shop, f"ALTER TABLE books ALTER title TYPE varchar({next(lengths)})")
            return call_next()

    lengths = iter(range(100, 200))

    assert_jobs_survive(shop, make_row=ROWS[row], middleware=[MigrateBeforeTheLock(), WithoutOverlapping()])


def test_rows_are_refreshed_under_a_database_lock(shop):
    def body(book):
        if book.id == 5:
            migrate(shop, "ALTER TABLE books ALTER title TYPE text")
        shop.session.execute(sa.text("SELECT pg_advisory_xact_lock(7)"))
        shop.session.commit()

    assert_jobs_survive(shop, body)


def test_rows_are_loaded_in_a_transaction_that_holds_a_setting(shop):
    def set_tenant(tenant):
        shop.session.execute(sa.select(sa.func.set_config("app.tenant", tenant, True)))

    def body(book):
        assert shop.session.scalar(sa.select(sa.func.current_setting("app.tenant"))) == "acme"
        shop.session.commit()

    shop.jobs.carry("tenant", lambda: "acme", set_tenant)

    assert_jobs_survive(shop, body)


def test_a_job_can_read_its_row_again_after_its_commit(shop):
    def body(book):
        shop.session.commit()
        if book.id == 3:
            shop.session.commit()
            migrate(shop, "ALTER TABLE books ALTER title TYPE text")
        assert book.title == "Emma"
        shop.session.commit()

    assert_jobs_survive(shop, body)


def test_the_first_query_of_a_job_survives_the_migration_of_another_table(shop):
    def body(book):
        shop.session.scalars(sa.select(Shelf)).all()
        shop.session.commit()

    assert_jobs_survive(shop, body, migration="ALTER TABLE shelves ALTER id TYPE bigint")


def test_a_dropped_column_is_still_an_error(shop):
    with pytest.raises(AssertionError, match="title does not exist"):
        assert_jobs_survive(shop, migration="ALTER TABLE books DROP title")
