"""A job that takes a database lock sees its row arguments as they are under that lock."""

import gc
from contextlib import nullcontext

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    contains_eager,
    make_transient,
    mapped_column,
    relationship,
    selectinload,
)
from sqlalchemy.orm.attributes import flag_modified
from sqlalchemy.orm.exc import StaleDataError

from flask_jobs import Job, WithoutOverlapping, current_job
from flask_jobs.sessions import row_refresh
from tests.support.apps import KINDS, Order
from tests.support.prefetching import prefetching_worker
from tests.support.stores import SERVERS, SQL, change_elsewhere, committed, drain, on

PAY = sa.update(Order).values(state="paid")

LOCKS = {
    "get": lambda session, key: session.get(Order, key, with_for_update=True),
    "select": lambda session, key: session.scalars(sa.select(Order).filter_by(id=key).with_for_update()).one(),
    "scalar": lambda session, key: session.scalar(sa.select(Order).filter_by(id=key).with_for_update()),
    "query": lambda session, key: session.query(Order).filter_by(id=key).with_for_update().first(),
    "pair": lambda session, key: session.execute(sa.select(Order.id, Order).with_for_update()).yield_per(5).one(),
}
OTHER_LOCKS = [
    ("postgresql", sa.select(Order.id).with_for_update()),
    ("postgresql", sa.select(Order.__table__).with_for_update()),
    ("postgresql", sa.text("SELECT 1 FROM orders FOR NO KEY UPDATE")),
    ("postgresql", sa.text("LOCK TABLE orders")),
    ("postgresql", sa.text("SELECT pg_advisory_xact_lock(7)")),
    ("postgresql", sa.select(sa.func.pg_try_advisory_lock(7))),
    ("postgresql", sa.text("SELECT pg_advisory_lock_shared(:from_id)").bindparams(from_id=8)),
    ("postgresql", sa.select(sa.func.pg_advisory_lock_shared(Order.id))),
    ("sqlite", sa.text("/* from the report */ BEGIN IMMEDIATE")),
    ("sqlite", sa.select(Order.id).with_for_update()),
    ("sqlite", sa.text("BEGIN IMMEDIATE")),
]


def run(shop, body, *rows):
    """Run `body` as a job with these rows, or with a new order. Return the result of its attempt."""
    shop.jobs.dispatch(shop.jobs.task("lock", max_attempts=1)(body)(*(rows or [shop.add_order()])))
    shop.session.rollback()
    return drain(shop.jobs)[-1]


def state_after(shop, lock):
    seen = []

    def body(order):
        change_elsewhere(shop, PAY)
        lock(shop.session, order.id)
        seen.append(order.state)

    run(shop, body).assert_done()
    return seen[0]


@on(*SQL)
@pytest.mark.parametrize("lock", LOCKS)
def test_a_locking_query_refreshes_the_argument(shop, lock):
    assert state_after(shop, LOCKS[lock]) == "paid"


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_session_refreshes_the_argument(open_store, kind):
    assert state_after(open_store(kind), LOCKS["get"]) == "paid"


@pytest.mark.parametrize(("store", "statement"), OTHER_LOCKS)
def test_any_other_lock_refreshes_the_argument(shop, statement):
    assert state_after(shop, lambda session, key: session.execute(statement)) == "paid"


def test_a_plain_query_does_not_refresh_the_argument(shop):
    assert state_after(shop, lambda session, key: session.scalars(sa.select(Order)).all()) == "new"


@on(*SERVERS)
def test_each_of_two_rows_is_read_under_its_own_lock(open_store, store):
    options = {"isolation_level": "READ COMMITTED" if store == "postgresql" else "REPEATABLE READ"}
    shop, seen = open_store(SQLALCHEMY_ENGINE_OPTIONS=options), []

    def transfer(source, target):
        shop.session.scalar(sa.select(sa.func.count(Order.id)))  # on MariaDB, begins the snapshot
        change_elsewhere(shop, PAY.where(Order.id == source.id))
        with shop.engine.begin() as other:  # the first lock must not wait for this transaction
            other.execute(PAY.where(Order.id == target.id))
            LOCKS["get"](shop.session, source.id)
            seen.append(target.state)
        LOCKS["get"](shop.session, target.id)
        seen.extend((source.state, target.state))

    if store == "mariadb":  # with snapshot isolation, the server refuses the first lock
        off = "/*M!100618 SET SESSION innodb_snapshot_isolation = OFF */"
        sa.event.listen(shop.engine, "checkout", lambda raw, *_: raw.cursor().execute(off))
    run(shop, transfer, shop.add_order(), shop.add_order()).assert_done()

    assert seen == ["new", "paid", "paid"]


@pytest.mark.parametrize("ending", ["commit", "savepoint"])
def test_a_row_is_refreshed_again_once_its_lock_was_released(shop, ending):
    seen = []

    def body(order):
        shop.session().expire_on_commit = False
        savepoint = shop.session.begin_nested() if ending == "savepoint" else None
        LOCKS["get"](shop.session, order.id)
        savepoint.rollback() if savepoint else shop.session.commit()
        assert order.state == "new"
        shop.session.execute(sa.text("UPDATE orders SET state = 'paid'"))
        seen.append(LOCKS["get"](shop.session, order.id).state)

    run(shop, body).assert_done()

    assert seen == ["paid"]


@pytest.mark.parametrize("autoflush", [False, True])
def test_a_change_made_before_the_lock_is_kept(shop, autoflush):
    def body(order):
        order.state = "mine"
        with nullcontext() if autoflush else shop.session.no_autoflush:
            LOCKS["get"](shop.session, order.id)
        shop.session.commit()

    run(shop, body).assert_done()

    assert committed(shop) == ["mine"]


def test_a_row_that_the_job_loaded_itself_is_left_to_sqlalchemy(shop):
    key, seen = shop.add_order().id, []

    def body(order):
        own = shop.session.get(Order, key)
        change_elsewhere(shop, PAY)
        LOCKS["get"](shop.session, key)
        seen.extend((own.state, order.state))

    run(shop, body).assert_done()

    assert seen == ["new", "paid"]


WAYS_TO_DETACH = {
    "commit and close": lambda session, order: (session.commit(), session.close()),
    "close": lambda session, order: session.close(),
    "expunge": lambda session, order: session.expunge(order),
    "expunge_all": lambda session, order: session.expunge_all(),
}


@pytest.mark.parametrize("detach", WAYS_TO_DETACH)
def test_an_argument_that_was_not_locked_stays_readable_when_it_is_detached(shop, detach):
    key, seen = shop.add_order().id, []

    def body(order):
        shop.session().expire_on_commit = False
        LOCKS["get"](shop.session, key)
        WAYS_TO_DETACH[detach](shop.session, order)
        seen.append(order.state)

    run(shop, body).assert_done()

    assert seen == ["new"]


@pytest.mark.parametrize("detach", WAYS_TO_DETACH)
def test_an_assignment_after_the_lock_is_kept(shop, detach):
    key, order = shop.add_order().id, shop.add_order()

    def body(order):
        shop.session().expire_on_commit = False
        LOCKS["get"](shop.session, key)
        order.state = "shipped"
        WAYS_TO_DETACH[detach](shop.session, order)
        shop.session.add(order)
        shop.session.commit()

    run(shop, body, order).assert_done()

    assert order.state == "shipped"


@on("sqlite", "postgresql")
@pytest.mark.parametrize("has_changed", [False, True])
def test_a_lock_on_another_row_leaves_no_value_missing(shop, has_changed):
    key, seen = shop.add_order().id, []

    def body(order):
        names = set(vars(order))
        if has_changed:
            change_elsewhere(shop, PAY)
        LOCKS["get"](shop.session, key)
        seen.append(set(vars(order)) == names)
        make_transient(order)
        seen.append(order.state)

    run(shop, body).assert_done()

    assert seen == [True, "paid" if has_changed else "new"]


@on(*SQL)
def test_an_argument_that_was_deleted_before_the_lock_stays_readable(shop):
    seen = []

    def body(order):
        change_elsewhere(shop, sa.delete(Order))
        seen.extend((LOCKS["get"](shop.session, order.id), order.state))

    run(shop, body).assert_done()

    assert seen == [None, "new"]


@on("mariadb")
@pytest.mark.parametrize(("level", "is_refreshed"), [("REPEATABLE READ", False), ("READ COMMITTED", True)])
def test_a_named_lock_refreshes_the_argument_or_reports_that_it_cannot(open_store, caplog, level, is_refreshed):
    shop, seen = open_store(SQLALCHEMY_ENGINE_OPTIONS={"isolation_level": level}), []
    name = f"Order{is_refreshed}"  # the warning is logged once per model
    model = shop.jobs.model("copy")(type(name, (Ledger,), {"__table__": Order.__table__}))
    shop.add_order()

    def body(order):
        change_elsewhere(shop, PAY)
        shop.session.execute(sa.text("SELECT GET_LOCK(DATABASE(), 5)"))
        seen.append(order.state)
        shop.session.execute(sa.text("SELECT RELEASE_LOCK(DATABASE())"))

    run(shop, body, shop.session.scalars(sa.select(model)).one()).assert_done()

    assert seen == ["paid" if is_refreshed else "new"]
    assert (f"could not refresh its {name}" in caplog.text) is not is_refreshed


@on(*SERVERS)
def test_a_lock_on_one_row_locks_no_other(shop):
    def body(first, second):
        LOCKS["get"](shop.session, first.id)
        with shop.engine.begin() as other:
            assert other.scalar(sa.select(Order.id).filter_by(id=second.id).with_for_update(nowait=True)) == second.id

    run(shop, body, shop.add_order(), shop.add_order()).assert_done()


def test_each_of_many_rows_is_read_only_under_its_own_lock(shop, caplog):
    shop.session.add_all(orders := [Order() for _ in range(row_refresh.MAX_ROWS + 1)])
    shop.session.commit()
    seen = []

    def body(orders):
        change_elsewhere(shop, PAY)
        LOCKS["get"](shop.session, orders[0].id)
        shop.session.execute(sa.select(Order.id).with_for_update())
        seen.extend(order.state for order in orders[:2])

    run(shop, body, orders).assert_done()

    assert seen == ["paid", "new"]
    assert "could not refresh its rows" in caplog.text


@on(*SQL)
def test_a_streamed_locking_query_returns_all_its_rows_and_reports_that_it_refreshes_none(shop, caplog):
    seen, query = [], sa.select(Order).with_for_update().execution_options(yield_per=1)
    shop.add_order()

    run(shop, lambda order: seen.extend(shop.session.scalars(query))).assert_done()

    assert len(seen) == 2
    assert "the query is streamed" in caplog.text


@on("mariadb")
def test_a_lock_does_not_begin_the_snapshot(open_store):
    shop, seen = open_store(SQLALCHEMY_ENGINE_OPTIONS={"isolation_level": "REPEATABLE READ"}), []
    key = shop.add_order().id

    def body(order):
        LOCKS["get"](shop.session, order.id)
        change_elsewhere(shop, PAY.where(Order.id == key))
        seen.append(shop.session.scalar(sa.select(Order.state).filter_by(id=key)))

    run(shop, body).assert_done()

    assert seen == ["paid"]


def test_a_prefetched_argument_is_refreshed(shop, jobs):
    seen = []

    @jobs.task("lock")
    def lock(order):
        shop.session.execute(sa.text(f"UPDATE orders SET state = 'paid' WHERE id = {order.id}"))
        seen.append(LOCKS["get"](shop.session, order.id).state)

    jobs.dispatch_many([jobs.task("read")(lambda order: None)(shop.add_order()), lock(shop.add_order())])
    with prefetching_worker(shop.app) as worker:
        worker.run_all()

    assert seen == ["paid"]


def test_the_row_of_a_completed_step_is_refreshed(shop, jobs):
    key, seen = shop.add_order().id, []

    @jobs.task("resume")
    def resume():
        order = current_job.step("find", lambda: shop.session.get(Order, key))
        if current_job.is_resumed:
            change_elsewhere(shop, PAY)
            LOCKS["get"](shop.session, key)
            seen.append(order.state)
        current_job.step("end", int)

    jobs.run(resume(), crash_at="end").assert_done()

    assert seen == ["paid"]


def test_the_argument_of_a_failed_hook_is_refreshed(shop, jobs):
    seen = []

    @jobs.register("refund")
    class Refund(Job):
        max_attempts = 1

        def __init__(self, order):
            self.order = order

        def handle(self):
            raise RuntimeError("declined")

        def failed(self, error):
            change_elsewhere(shop, PAY)
            seen.append(LOCKS["get"](shop.session, self.order.id).state)

    jobs.dispatch(Refund(shop.add_order()))
    drain(jobs)

    assert seen == ["paid"]


class Ledger(DeclarativeBase):
    pass


class Money:
    """Has neither `__eq__` nor `__repr__`."""

    def __init__(self, cents):
        self.cents = cents


class Opaque(Money):
    def __reduce__(self):
        raise TypeError("cannot be pickled")


class Cents(sa.TypeDecorator):
    impl, cache_ok = sa.Integer, True

    def process_bind_param(self, value, dialect):
        return value.cents

    def process_result_value(self, value, dialect):
        return Money(value) if value >= 0 else Opaque(value)


class Account(Ledger):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int] = mapped_column(default=0)
    credit = mapped_column(Cents, default=Money(0))
    settings: Mapped[dict] = mapped_column(sa.JSON, default={"tags": []})
    flags: Mapped[dict] = mapped_column(MutableDict.as_mutable(sa.JSON), default=dict)


class Invoice(Ledger):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    is_paid: Mapped[bool] = mapped_column(default=False)
    version: Mapped[int] = mapped_column()
    account_id: Mapped[int] = mapped_column(sa.ForeignKey(Account.id))
    account: Mapped[Account] = relationship(lazy="joined")
    payments: Mapped[list["Payment"]] = relationship(lazy="selectin")
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Payment(Ledger):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    invoice_id: Mapped[int] = mapped_column(sa.ForeignKey(Invoice.id))


@pytest.fixture
def invoice(shop):
    Ledger.metadata.create_all(shop.engine)
    shop.jobs.model("invoice")(Invoice)
    shop.session.add(invoice := Invoice(account=Account()))
    shop.session.commit()
    yield invoice
    shop.session.close()
    Ledger.metadata.drop_all(shop.engine)


def test_a_row_that_was_loaded_eagerly_with_the_argument_is_refreshed(shop, invoice):
    seen = []

    def body(invoice):
        account = invoice.account
        change_elsewhere(shop, sa.update(Account).values(balance=10))
        shop.session.get(Account, account.id, with_for_update=True)
        seen.append(account.balance)

    run(shop, body, invoice).assert_done()

    assert seen == [10]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_an_eager_row_is_refreshed_after_a_commit(shop, invoice, is_replaced):
    seen = []

    def body(invoice):
        if is_replaced:
            invoice.account = Account()
        shop.session.commit()
        gc.collect()
        key = invoice.account_id
        change_elsewhere(shop, sa.update(Account).values(balance=10, settings={}))
        account = shop.session.get(Account, key, with_for_update=True)
        seen.extend((account.balance, account.settings))

    run(shop, body, invoice).assert_done()

    assert seen[0] == 10
    assert is_replaced or seen[1] == {}


@pytest.mark.parametrize(("changed_by", "cents"), [("nobody", 0), ("job", 1), ("other", 2)])
def test_a_value_without_equality_is_compared_by_content(shop, invoice, changed_by, cents):
    seen = []

    def body(invoice):
        credit = invoice.account.credit
        if changed_by == "job":
            credit.cents = 1
        if changed_by == "other":
            change_elsewhere(shop, sa.update(Account).values(credit=Money(2)))
        account = shop.session.get(Account, invoice.account_id, with_for_update=True)
        seen.extend((account.credit.cents, account.credit is credit))

    run(shop, body, invoice).assert_done()

    assert seen == [cents, changed_by != "other"]


def test_a_value_that_cannot_be_compared_is_kept_and_reported(shop, invoice, caplog):
    change_elsewhere(shop, sa.update(Account).values(credit=Money(-1)))

    def body(invoice):
        credit = invoice.account.credit
        assert shop.session.get(Account, invoice.account_id, with_for_update=True).credit is credit

    run(shop, body, invoice).assert_done()

    assert "could not refresh Account.credit" in caplog.text


@on("mariadb")
@pytest.mark.parametrize("mode", ["READ", "WRITE"])
def test_lock_tables_refreshes_the_rows_of_its_tables_and_skips_the_others(shop, invoice, mode):
    seen = []

    def body(invoice):
        change_elsewhere(shop, sa.update(Invoice).values(is_paid=True))
        shop.session.connection(execution_options={"isolation_level": "READ COMMITTED"})
        try:
            shop.session.execute(sa.text(f"LOCK TABLES invoices {mode}, payments {mode}"))
            seen.append(invoice.is_paid)
        finally:
            shop.session.execute(sa.text("UNLOCK TABLES"))

    run(shop, body, invoice).assert_done()

    assert seen == [True]


@on(*SQL)
def test_an_eager_relationship_is_refreshed(shop, invoice):
    seen = []

    def body(invoice):
        change_elsewhere(shop, sa.insert(Account).values(id=7))
        change_elsewhere(shop, sa.insert(Payment).values(id=8, invoice_id=invoice.id))
        change_elsewhere(shop, sa.update(Invoice).values(account_id=7))
        shop.session.get(Invoice, invoice.id, with_for_update={"of": Invoice})
        seen.extend((invoice.account.id, [payment.id for payment in invoice.payments]))

    run(shop, body, invoice).assert_done()

    assert seen == [7, [8]]


def test_a_collection_that_the_job_holds_stays_attached_to_its_row(shop, invoice):
    def body(invoice):
        payments = invoice.payments
        shop.session.execute(sa.select(Invoice.id).with_for_update()).all()
        payments.append(Payment(id=8))
        assert invoice.payments is payments
        shop.session.commit()

    run(shop, body, invoice).assert_done()

    assert shop.session.scalars(sa.select(Payment.id)).all() == [8]


def test_a_version_counter_still_detects_a_concurrent_update(shop, invoice):
    seen = []

    def body(invoice):
        change_elsewhere(shop, sa.update(Invoice).values(is_paid=True, version=2))
        shop.session.scalars(sa.select(Invoice).with_for_update()).all()
        seen.append(invoice.is_paid)
        invoice.is_paid = False
        shop.session.commit()

    run(shop, body, invoice).assert_failed_with(StaleDataError)

    assert seen == [True]


@on(*SQL)
@pytest.mark.parametrize("mutates", [False, True])
def test_a_json_value_is_refreshed_unless_the_job_has_changed_it_in_place(shop, invoice, mutates):
    def body(invoice):
        account = invoice.account
        if mutates:
            account.settings["tags"].append("mine")
        else:
            change_elsewhere(shop, sa.update(Account).values(settings={"tags": ["theirs"]}, flags={"theirs": 1}))
        shop.session.get(Account, account.id, with_for_update=True)
        flag_modified(account, "settings")
        account.flags["mine"] = 1
        shop.session.commit()

    run(shop, body, invoice).assert_done()

    assert shop.session.scalar(sa.select(Account.settings)) == {"tags": ["mine" if mutates else "theirs"]}
    assert shop.session.scalar(sa.select(Account.flags)).keys() == ({"mine"} if mutates else {"mine", "theirs"})


@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize("locked", [Account, Order])
def test_a_json_value_that_the_job_holds_stays_attached_to_its_row(shop, invoice, locked, has_committed):
    def body(invoice):
        account = invoice.account
        if has_committed:
            shop.session.commit()
        flags, tags = account.flags, account.settings["tags"]
        shop.session.scalars(sa.select(locked).with_for_update()).all()
        flags["mine"] = 1
        tags.append("mine")
        flag_modified(account, "settings")
        shop.session.commit()

    run(shop, body, invoice).assert_done()

    assert shop.session.execute(sa.select(Account.flags, Account.settings)).one() == ({"mine": 1}, {"tags": ["mine"]})


def test_an_in_place_change_is_kept_after_middleware_has_reloaded_the_row(shop, jobs, invoice):
    jobs.model("account")(Account)

    @jobs.task("tag", middleware=[WithoutOverlapping()], max_attempts=1)
    def tag(account):
        account.settings["tags"].append("mine")
        shop.session.scalars(sa.select(Order).with_for_update()).all()
        flag_modified(account, "settings")
        shop.session.commit()

    jobs.dispatch(tag(invoice.account))
    shop.session.rollback()
    drain(jobs)[0].assert_done()

    assert shop.session.scalar(sa.select(Account.settings)) == {"tags": ["mine"]}


@pytest.mark.parametrize("locked", [Account, Order])
@pytest.mark.parametrize("name", ["settings", "flags", "balance"])
def test_a_value_can_be_flagged_as_modified_before_it_is_read(shop, invoice, locked, name):
    theirs = {"settings": {"theirs": 1}, "flags": {"theirs": 1}, "balance": 10}

    def body(invoice):
        account = invoice.account
        change_elsewhere(shop, sa.update(Account).values(theirs))
        shop.session.scalars(sa.select(locked).with_for_update()).all()
        flag_modified(account, name)
        assert account in shop.session.dirty
        shop.session.commit()

    run(shop, body, invoice).assert_done()

    assert shop.session.scalar(sa.select(getattr(Account, name))) == theirs[name]


RELOADS = {
    "commit": lambda session, account: session.commit(),
    "refresh": lambda session, account: session.refresh(account),
    "lock": lambda session, account: session.scalars(sa.select(Order).with_for_update()).all(),
    "assignment": lambda session, account: (setattr(account, "settings", {"tags": [], "a": 1}), session.flush()),
}


@pytest.mark.parametrize("reload", RELOADS)
def test_an_in_place_change_to_a_reloaded_value_is_kept(shop, invoice, reload):
    def body(invoice):
        account = invoice.account
        RELOADS[reload](shop.session, account)
        account.settings["tags"].append("mine")
        shop.session.scalars(sa.select(Order).with_for_update()).all()
        flag_modified(account, "settings")
        shop.session.commit()

    run(shop, body, invoice).assert_done()

    assert shop.session.scalar(sa.select(Account.settings))["tags"] == ["mine"]


@pytest.mark.parametrize("reload", RELOADS)
def test_a_reloaded_json_value_is_refreshed(shop, invoice, reload):
    seen = []

    def body(invoice):
        account = invoice.account
        RELOADS[reload](shop.session, account)
        assert account.settings["tags"] == []
        shop.session.execute(sa.text("""UPDATE accounts SET settings = '{"tags": ["theirs"]}'"""))
        shop.session.get(Account, account.id, with_for_update=True)
        seen.append(account.settings)

    run(shop, body, invoice).assert_done()

    assert seen == [{"tags": ["theirs"]}]


@on(*SQL)
@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_row_that_the_locking_query_joins_is_refreshed(shop, invoice, is_explicit):
    query, seen = sa.select(Invoice).with_for_update(of=Invoice), []
    if is_explicit:
        query = query.join(Invoice.account).options(contains_eager(Invoice.account))

    def body(invoice):
        change_elsewhere(shop, sa.update(Account).values(balance=5))
        seen.append(shop.session.scalar(query).account.balance)

    run(shop, body, invoice).assert_done()

    assert seen == [5]


FILTERED = {
    "joined": sa.select(Invoice).join(Payment).where(Payment.id == 1).options(contains_eager(Invoice.payments)),
    "criteria": sa.select(Invoice).options(selectinload(Invoice.payments.and_(Payment.id == 1))),
}


@pytest.mark.parametrize("query", FILTERED)
@pytest.mark.parametrize("is_locking", [False, True])
@pytest.mark.parametrize("is_expired", [False, True])
def test_a_collection_that_the_job_has_filtered_stays_filtered(shop, invoice, query, is_locking, is_expired):
    invoice.payments = [Payment(id=1), Payment(id=2)]
    shop.session.commit()
    select, seen = FILTERED[query].execution_options(populate_existing=not is_expired), []

    def body(invoice):
        if is_expired:
            shop.session.commit()
        shop.session.scalars(select.with_for_update() if is_locking else select).unique().one()
        shop.session.get(Account, invoice.account_id, with_for_update=True)
        seen.extend(payment.id for payment in invoice.payments)

    run(shop, body, invoice).assert_done()

    assert seen == [1]


@on(*SQL)
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_value_that_was_refreshed_in_a_savepoint_is_rolled_back_with_it(shop, is_nested):
    def lock(session, key):
        savepoint = session.begin_nested()
        with session.begin_nested() if is_nested else nullcontext():
            session.execute(sa.text("UPDATE orders SET state = 'undone'"))
            assert LOCKS["get"](session, key).state == "undone"
        savepoint.rollback()

    assert state_after(shop, lock) == "paid"


@pytest.mark.parametrize("change", [{2026: 1}, {"pair": (1, 2)}])
def test_a_json_value_that_differs_only_by_its_encoding_stays_attached(shop, invoice, change):
    def body(invoice):
        flags = invoice.account.flags
        flags.update(change)
        shop.session.get(Account, invoice.account_id, with_for_update=True)
        flags["mine"] = 1
        shop.session.commit()

    run(shop, body, invoice).assert_done()

    assert "mine" in shop.session.scalar(sa.select(Account.flags))
