"""Configures PostgreSQL sessions, and limits how long the driver waits for an answer.

A session is configured once if the connection belongs to the driver and leads directly to the server. A pooler may give
each transaction another session, so settings then last for one transaction only. The session's number tells both cases
apart: a pooler reports a number of its own.
"""

from __future__ import annotations

import contextlib
import math
import socket
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy.pool import ConnectionPoolEntry, PoolProxiedConnection

from ..... import clock
from ....._internal.portability import wait_readable
from .. import connection_cache
from ..errors import POOL_EXHAUSTED, driver_error

STATEMENT_SECONDS = 10
"""Seconds that the server may work on one statement, with all waiting for locks."""

QUERY_SETTINGS: Mapping[str, str] = {
    # Each statement has an index that serves it. Missing or old statistics must not lead to another plan.
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    # The estimated cost of a pop grows with the backlog, and compiling it takes a hundred times longer than running it.
    "jit": "off",
    # Times and partition numbers are read and sent back as keys, so they must not be rounded.
    "extra_float_digits": "3",
}
"""What every query of the job tables needs, in the app's transactions too."""

_SETTINGS: Mapping[str, str] = {
    "statement_timeout": "{milliseconds:.0f}",
    **QUERY_SETTINGS,
    # The values do not change the plan. The server would plan five times more to find that out.
    "plan_cache_mode": "force_generic_plan",
}

_FOR_A_TRANSACTION = "; ".join(
    [
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
        *(f"SET LOCAL {name} = {value}" for name, value in _SETTINGS.items()),
    ]
)

# Seconds after which the server ends an idle session, if it has that setting; 0 means never.
_IDLE_LIMIT = "extract(epoch FROM current_setting('idle_session_timeout', true)::interval)::float8"

_CONFIGURE_SESSION = "SELECT {}, {} WHERE pg_backend_pid() = {{pid}}".format(
    _IDLE_LIMIT,
    ", ".join(
        f"set_config('{name}', '{value}', false)"
        for name, value in {"default_transaction_isolation": "read committed", **_SETTINGS}.items()
    ),
)

_UNFLUSHED = "SET LOCAL synchronous_commit = off"

# Seconds before that end in which a session is not used, because a statement could be lost.
_IDLE_MARGIN = 0.5

# Seconds to wait for the answer to a notification, which waits for other notifications only.
_ANSWER_SECONDS = 1.0

_SESSION = "flask_jobs.session"


@dataclass(slots=True)
class Session:
    """What the driver knows of a session: its prepared statements and its settings.

    `answer_within` is that of `open_engine`: how long the server may work on one statement, if not `STATEMENT_SECONDS`.
    `is_configured` is None until `configure_session` has tried. `has_answer` is false while an answer is still to be
    read.
    """

    answer_within: float | None = None
    prepared: set[str] = field(default_factory=set)
    is_configured: bool | None = None
    has_answer: bool = True
    idle_limit: float = math.inf
    _opened_at: float = field(default_factory=clock.monotonic)
    _used_at: float = field(default_factory=clock.monotonic)

    @property
    def milliseconds(self) -> float:
        """How long the server may work on one statement."""
        return 1_000 * (self.answer_within or STATEMENT_SECONDS)

    def use(self) -> bool:
        """Note the use of the session. Return False if it is too old, or the server may be about to end it."""
        before, self._used_at = self._used_at, clock.monotonic()
        is_old = self._used_at - self._opened_at > connection_cache.KEPT_SECONDS
        return not is_old and self._used_at - before < self.idle_limit - _IDLE_MARGIN

    def read_answer(self, raw: Any) -> bool:
        """Read the answer to a statement that was sent without waiting. Return False if none comes."""
        if not self.has_answer:
            try:
                self.has_answer = _is_read(raw)
            except Exception:  # the class is the Python driver's own: the server has ended the session
                return False
        return self.has_answer


def _is_read(raw: Any) -> bool:
    ends = clock.monotonic() + _ANSWER_SECONDS
    while True:
        if not raw.pgconn.is_busy():
            if raw.pgconn.get_result() is None:
                return True
            continue
        if not wait_readable([raw.fileno()], ends - clock.monotonic()):
            return False
        raw.pgconn.consume_input()


def register_session(entry: ConnectionPoolEntry, answer_within: float | None) -> Session:
    """Note that the driver has opened this connection."""
    session = entry.info[_SESSION] = Session(answer_within)
    return session


def session_of(connection: PoolProxiedConnection) -> Session | None:
    """Return the session, if the driver has opened the connection."""
    return connection.info.get(_SESSION)


def configure_session(connection: PoolProxiedConnection, session: Session | None) -> None:
    """Configure the session of the connection once, if no pooler is between."""
    if session is None or session.is_configured is not None:
        return
    raw: Any = connection.driver_connection
    cursor = connection.cursor()
    cursor.execute(configuration(raw.info.backend_pid, session))
    answer = cursor.fetchone()
    session.is_configured = answer is not None
    if answer is not None:
        session.idle_limit = answer[0] or math.inf


def configuration(backend_pid: object, session: Session) -> str:
    """Return the statement that configures the session, if the server knows it by this number."""
    return _CONFIGURE_SESSION.format(pid=backend_pid, milliseconds=session.milliseconds)


def transaction_settings(session: Session | None, *, lasting: bool) -> str:
    """Return the statements that begin each transaction. They overrule the defaults of the server."""
    settings = []
    if session is None or not session.is_configured:
        settings.append(_FOR_A_TRANSACTION.format(milliseconds=(session or Session()).milliseconds))
    return "".join(f"{setting}; " for setting in (settings if lasting else [*settings, _UNFLUSHED]))


# Seconds between two checks of the deadlines.


_CHECK_EVERY = 0.5

# Seconds by which the driver waits longer than the server may work on a statement, which can then say why it ended.
_MARGIN = 0.2

# The thread ends after so many checks without a lent connection.
_IDLE_CHECKS = 2


class AnswerTimeout:
    """Shuts down connections that get no answer for `seconds`. Safe to use from several threads.

    PostgreSQL's client library waits for an answer without limit, even if the server's system only keeps the connection
    alive. After the shutdown, the waiting thread gets an error for a lost connection.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._lock = threading.Lock()
        self._lent: dict[object, tuple[float, int, float]] = {}
        self._thread: threading.Thread | None = None

    @contextlib.contextmanager
    def limiting(self, raw: Any, session: Session | None) -> Iterator[None]:
        """Apply the timeout to a connection within the block. If a pooler may have caused it, the error says so."""
        loan = self._begin(raw.fileno(), None if session is None else session.answer_within)
        try:
            yield
        except Exception as error:  # the class is the Python driver's own
            if loan not in self._lent and not (session is not None and session.is_configured):
                (driver_error(error) or error).add_note(POOL_EXHAUSTED)
            raise
        finally:
            with self._lock:
                self._lent.pop(loan, None)

    def _begin(self, descriptor: int, answer_within: float | None) -> object:
        loan, seconds = object(), self._seconds if answer_within is None else answer_within + _MARGIN
        with self._lock:
            self._lent[loan] = (clock.monotonic() + seconds, descriptor, seconds)
            if self._thread is None:
                self._thread = threading.Thread(target=self._check_loans, name="flask-jobs-limit", daemon=True)
                self._thread.start()
        return loan

    def renew(self, descriptor: int) -> None:
        """Start the timeout again, because the server has answered."""
        with self._lock:
            for loan, (_, lent, seconds) in self._lent.items():
                if lent == descriptor:
                    self._lent[loan] = (clock.monotonic() + seconds, descriptor, seconds)

    def _check_loans(self) -> None:
        idle = 0
        while True:
            time.sleep(_CHECK_EVERY)
            with self._lock:
                self._shut_overdue()
                idle = 0 if self._lent else idle + 1
                if idle > _IDLE_CHECKS:
                    self._thread = None
                    return

    def _shut_overdue(self) -> None:
        now = clock.monotonic()
        for loan, (deadline, descriptor, _) in list(self._lent.items()):
            if deadline < now:
                del self._lent[loan]
                _shut(descriptor)


def _shut(descriptor: int) -> None:
    with contextlib.suppress(OSError), socket.socket(fileno=socket.dup(descriptor)) as connection:
        connection.shutdown(socket.SHUT_RDWR)
