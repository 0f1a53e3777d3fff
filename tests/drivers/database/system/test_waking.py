"""An idle worker wakes for jobs in its queues, uses little CPU, and listens again after losing its connection."""

import signal
import socket
import statistics
import threading
import time
from contextlib import contextmanager, suppress

import pytest
import sqlalchemy as sa

from flask_jobs import clock
from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import Ack, After, Room
from flask_jobs.drivers import interruptible_wait
from flask_jobs.drivers.database import DatabaseDriver, notifier
from flask_jobs.drivers.database.servers.postgresql import watch
from tests.support.databases import MARIADB, POSTGRESQL
from tests.support.faults.app import Brief, Row, create_app, db, jobs
from tests.support.faults.support import job
from tests.support.processes import wait_until

LIMIT = 20.0

# A worker that is not woken waits for the full `LIMIT`.
WOKEN = LIMIT / 2

# Only for tests marked `alone`.
PROMPT = 0.5


class IdleWorker:
    """A worker that waits for one of its queues in a thread, until there is work or it is stopped."""

    def __init__(self, driver, *queues):
        self.stop_checks = 0
        self._driver = driver
        self._queues = queues or ("default",)
        self._stopped = threading.Event()
        self._ended = 0.0
        self._thread = threading.Thread(target=self._wait)
        self._thread.start()
        wait_until(lambda: self.stop_checks > 2)

    @property
    def is_waiting(self):
        return self._thread.is_alive()

    def ended(self):
        """Return the time at which the wait returned."""
        self._thread.join(LIMIT)
        return self._ended

    def stop(self):
        self._stopped.set()
        self._thread.join(LIMIT)

    def _wait(self):
        self._driver.wait(list(self._queues), timeout=LIMIT, stopping=self._is_stopping)
        self._ended = clock.monotonic()

    def _is_stopping(self):
        self.stop_checks += 1
        return self._stopped.is_set()


def wake_latency(producer, worker):
    """Return the seconds between a push and the wake-up of an idle worker."""
    waiting = IdleWorker(worker)
    producer.push([job()])
    pushed = clock.monotonic()
    seconds = waiting.ended() - pushed
    popped = worker.pop(["default"], new_id(), Room()).reservations
    worker.settle([Ack(reservation) for reservation in popped])
    return seconds


@pytest.mark.alone
def test_an_idle_worker_wakes_soon_after_a_push(server, open_driver):
    producer, worker = open_driver(), open_driver()

    found = statistics.median(wake_latency(producer, worker) for _ in range(9))

    assert found < (0.02 if server == POSTGRESQL else 0.2)


@pytest.mark.alone
def test_an_idle_worker_uses_little_cpu(open_driver):
    worker = open_driver()
    worker.wait(["default"], timeout=0.3, stopping=lambda: False)
    before, start = time.process_time(), clock.monotonic()

    worker.wait(["default"], timeout=2.0, stopping=lambda: False)

    assert (time.process_time() - before) / (clock.monotonic() - start) < 0.03


def test_jobs_in_paused_or_unrelated_queues_wake_no_worker(open_driver):
    producer, worker = open_driver(), open_driver()
    producer.pause("default")
    waiting = IdleWorker(worker)

    producer.push([job(), job("other"), job(due=After(0.01))])

    stop_checks = waiting.stop_checks
    wait_until(lambda: waiting.stop_checks > stop_checks + 8)
    assert waiting.is_waiting
    resumed = clock.monotonic()
    producer.resume("default")
    assert waiting.ended() - resumed < WOKEN


def test_jobs_pushed_in_an_app_transaction_wake_a_worker_on_commit(app_engine, open_driver):
    worker = open_driver()
    producer = open_driver(app_engine=app_engine)
    waiting = IdleWorker(worker)

    with app_engine.connect() as connection:
        producer.push_within(connection, [job()])
        stop_checks = waiting.stop_checks
        wait_until(lambda: waiting.stop_checks > stop_checks + 3)
        assert waiting.is_waiting
        committed = clock.monotonic()
        connection.commit()

    assert waiting.ended() - committed < WOKEN


def test_a_recovered_job_wakes_other_workers(open_driver):
    one, other = open_driver(), open_driver()
    one.push([job()])
    one.pop(["default"], "a-token", Room())
    waiting = IdleWorker(other)
    recovered_at = clock.monotonic()

    one.recover("a-token")

    assert waiting.ended() - recovered_at < WOKEN


@pytest.mark.alone
def test_a_worker_is_woken_by_a_job_in_any_of_its_queues(open_driver):
    producer, worker = open_driver(), open_driver()
    for queue in ("first", "second"):
        waiting = IdleWorker(worker, "first", "second")
        pushed = clock.monotonic()

        producer.push([job(queue)])

        assert waiting.ended() - pushed < PROMPT
        worker.settle([Ack(one) for one in worker.pop([queue], new_id(), Room()).reservations])


@pytest.mark.alone
class TestPolling:
    """MariaDB sends no notifications, so workers poll on a separate connection."""

    @pytest.fixture
    def server(self):
        return MARIADB

    def test_polling_continues_after_the_session_is_killed(self, engine, open_driver):
        producer, worker = open_driver(), open_driver()
        assert wake_latency(producer, worker) < PROMPT
        before = sessions(engine)
        with engine.connect() as connection:
            for session_id in before:
                if session_id != connection.connection.driver_connection.thread_id():
                    connection.exec_driver_sql(f"KILL {session_id}")
        wait_until(lambda: len(before & sessions(engine)) <= 1)

        again = statistics.median(wake_latency(producer, worker) for _ in range(5))

        assert again < 0.2

    def test_polling_uses_one_connection(self, engine, open_driver):
        worker = open_driver()
        worker.pop(["default"], "a-token", Room())
        before = sessions(engine)

        for _ in range(3):
            worker.wait(["default"], timeout=0.1, stopping=lambda: False)

        assert len(sessions(engine) - before) == 1

    def test_polling_takes_no_dedicated_connection_from_the_apps_pool(self, engine, app_engine, open_driver):
        producer, worker = open_driver(), DatabaseDriver(app_engine, owns_engine=False)
        worker.pop(["default"], "a-token", Room())
        before = sessions(engine)

        worker.wait(["default"], timeout=0.1, stopping=lambda: False)

        assert sessions(engine) <= before
        assert wake_latency(producer, worker) < PROMPT

    def test_a_fragmented_response_is_read_completely(self, engine, open_driver):
        with fragmenting_proxy(engine.url) as url:
            producer, worker = open_driver(), open_driver(url)
            worker.wait(["default"], timeout=1.0, stopping=lambda: False)
            before = sessions(engine)

            worker.wait(["default"], timeout=1.5, stopping=lambda: False)

            assert sessions(engine) <= before
            assert wake_latency(producer, worker) < WOKEN


@contextmanager
def fragmenting_proxy(url):
    """Yield the URL of a proxy that forwards the server's responses in small pieces, with pauses in between."""
    listening = socket.create_server(("127.0.0.1", 0))

    def serve():
        with suppress(OSError):
            while True:
                client = listening.accept()[0]
                server = socket.create_connection((url.host, url.port or 3306))
                threading.Thread(target=forward, args=(client, server, 65_536), daemon=True).start()
                threading.Thread(target=forward, args=(server, client, 16), daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()
    with listening:
        yield url.set(port=listening.getsockname()[1])
        listening.shutdown(socket.SHUT_RDWR)


def forward(source, target, size):
    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with suppress(OSError), source, target:
        while piece := source.recv(size):
            target.sendall(piece)
            if size < 100:
                time.sleep(0.0005)


def sessions(engine):
    """Return the ids of the database's sessions."""
    with engine.connect() as connection:
        text = "SELECT id FROM information_schema.processlist WHERE db = DATABASE()"
        return set(connection.exec_driver_sql(text).scalars())


class TestListening:
    """PostgreSQL notifications, and the polling that backs them up."""

    @pytest.fixture
    def server(self):
        return POSTGRESQL

    def test_a_listener_reconnects_after_its_session_is_terminated(self, engine, open_driver, monkeypatch):
        monkeypatch.setattr(watch, "_POLL_INTERVAL", 3_600.0)
        producer, worker = open_driver(), open_driver()
        assert wake_latency(producer, worker) < WOKEN
        with engine.connect() as connection:
            ended = connection.exec_driver_sql(
                "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
                "WHERE datname = current_database() AND query LIKE 'LISTEN%%'"
            ).scalar()

        again = statistics.median(wake_latency(producer, worker) for _ in range(5))

        assert ended == 1
        assert again < WOKEN
        assert listeners(engine) == 1

    def test_an_app_commit_wakes_a_worker_without_polling(self, engine, open_driver, monkeypatch, tmp_path):
        monkeypatch.setattr(watch, "_POLL_INTERVAL", 60.0)
        app = create_app(str(tmp_path), {"SQLALCHEMY_DATABASE_URI": engine.url.render_as_string(hide_password=False)})
        waiting = IdleWorker(open_driver())

        with app.app_context():
            db.create_all()
            db.session.add(Row(text="woken"))
            db.session.flush()
            jobs.dispatch(Brief("woken"))
            db.session.commit()
            committed = clock.monotonic()
            db.drop_all()
            jobs.driver().close()
            db.engine.dispose()

        assert waiting.ended() - committed < WOKEN

    def test_a_job_pushed_just_after_a_notification_is_found_without_a_second_notification(
        self, open_driver, monkeypatch
    ):
        monkeypatch.setattr(watch, "_POLL_INTERVAL", 60.0)
        monkeypatch.setattr(notifier, "NOTIFY_INTERVAL", 1.0)
        monkeypatch.setattr(watch, "_RECHECK_DELAY", 1.5)
        producer, worker = open_driver(), open_driver()
        assert wake_latency(producer, worker) < WOKEN

        assert wake_latency(producer, worker) < WOKEN

    def test_with_notify_off_nothing_listens_or_notifies(self, engine, open_driver):
        producer, worker = open_driver(notify=False), open_driver(notify=False)
        listener = engine.raw_connection()
        listener.driver_connection.execute("LISTEN flask_jobs")

        assert wake_latency(producer, worker) < WOKEN

        assert listeners(engine) == 1
        assert list(listener.driver_connection.notifies(timeout=0.1)) == []
        listener.driver_connection.execute("UNLISTEN *")
        listener.close()

    def test_no_worker_is_notified_of_a_paused_queue_until_it_is_resumed(self, engine, driver):
        driver.pause("default")
        listener = engine.raw_connection()
        listener.driver_connection.execute("LISTEN flask_jobs")

        driver.push([job()])
        driver.push([job(), job("other")])
        while_paused = [one.payload for one in listener.driver_connection.notifies(timeout=0.1)]
        driver.resume("default")
        later = [one.payload for one in listener.driver_connection.notifies(timeout=0.1)]

        listener.driver_connection.execute("UNLISTEN *")
        listener.close()
        assert (while_paused, later) == (["other"], ["default"])

    def test_a_signal_interrupts_a_wait_in_the_main_thread(self, driver, monkeypatch):
        driver.wait(["default"], timeout=0.1, stopping=lambda: False)  # the first poll takes longer
        monkeypatch.setattr(interruptible_wait, "MAX_INTERRUPTIBLE_WAIT", LIMIT)
        signalled = []
        previous = signal.signal(signal.SIGALRM, lambda session_id, frame: signalled.append(clock.monotonic()))
        signal.setitimer(signal.ITIMER_REAL, 0.15)

        driver.wait(["default"], timeout=LIMIT, stopping=lambda: bool(signalled))
        late = clock.monotonic() - signalled[0]
        signal.signal(signal.SIGALRM, previous)

        assert late < WOKEN

    def test_a_job_pushed_without_a_notification_is_found_by_polling(self, open_driver):
        producer, worker = open_driver(notify=False), open_driver()

        assert wake_latency(producer, worker) < WOKEN


class TestThrottling:
    """On PostgreSQL, a worker that has lost a job to another process limits how often it checks for work."""

    @pytest.fixture
    def server(self):
        return POSTGRESQL

    @pytest.fixture(autouse=True)
    def frozen_clock(self, monkeypatch):
        self.now = clock.monotonic()
        monkeypatch.setattr(clock, "monotonic", lambda: self.now)

    def finds_work(self, worker):
        """Whether the first iteration of a wait finds a job."""
        stop_answers = [True, False]
        worker.wait(["default"], timeout=0.001, stopping=stop_answers.pop)
        return bool(stop_answers)

    def race(self, worker, *, winner):
        winner.push([job()])
        assert self.finds_work(worker)
        assert winner.pop(["default"], new_id(), Room()).reservations
        assert not worker.pop(["default"], new_id(), Room()).reservations

    def push_after_empty_checks(self, worker, checks):
        for _ in range(checks):
            assert not self.finds_work(worker)
        worker.push([job()])

    def test_a_worker_that_lost_a_job_delays_frequent_checks_by_at_most_150_ms(self, driver, open_driver):
        self.race(driver, winner=open_driver())
        self.push_after_empty_checks(driver, 10)

        assert not self.finds_work(driver)
        self.now += 0.15
        assert self.finds_work(driver)

    def test_occasional_checks_are_not_delayed(self, driver, open_driver):
        self.race(driver, winner=open_driver())
        self.push_after_empty_checks(driver, 2)

        assert self.finds_work(driver)

    def test_reserving_a_job_lifts_the_limit(self, driver, open_driver):
        self.race(driver, winner=open_driver())
        self.push_after_empty_checks(driver, 10)
        driver.pop(["default"], new_id(), Room())
        driver.push([job()])

        assert self.finds_work(driver)

    def test_a_lone_worker_is_never_delayed(self, driver):
        self.race(driver, winner=driver)
        self.push_after_empty_checks(driver, 10)

        assert self.finds_work(driver)


def listeners(engine):
    with engine.connect() as connection:
        return connection.execute(
            sa.text("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN%'")
        ).scalar()
