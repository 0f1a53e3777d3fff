"""Runs the Lua scripts, and builds the key names for a connection.

Each job state transition is one script. A script is called by its hash, and sent in full if the server lacks it.

`lua/NAME.lua` is a script, and `lua/parts/NAME.lua` is shared code. A script lists its parts in lines that begin with
``-- uses:``. Parts inside ``name(...)`` are evaluated lazily: they build the table `name` on the first call of
``name()``. `python -m tests.support.print_lua NAME` prints a script with its parts.
"""

from __future__ import annotations

import hashlib
import re
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Any

from ... import clock
from ...config import Clock
from ...driver import PORTION, KeepsHistory
from ...errors import ConfigurationError
from ..transitions import chunked
from .client import Server, UnknownScript

Argument = str | bytes | int

_USES = re.compile(r"^-- uses: (.+)\n", re.MULTILINE)

_PART = re.compile(r"(\w+)(\(?)|\)")

_BUILT_ON_FIRST_CALL = """
local opened_{name}
local function {name}()
  if not opened_{name} then
{parts}
    opened_{name} = {name}
  end
  return opened_{name}
end
"""


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Script:
    """The full text of a script, and its SHA-1 hash."""

    text: str
    digest: str


@cache
def load(name: str) -> Script:
    """Load a script, inserting the shared parts that it uses after its header comment."""
    description, *uses, code = _USES.split(_read(f"{name}.lua"))
    text = f"{description}{_joined_parts(' '.join(uses))}\n-- {name}.lua\n{code}"
    return Script(text, hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest())


def _joined_parts(uses: str) -> str:
    tables = [""]
    texts = [""]
    for name, opens in _PART.findall(uses):
        if opens:
            tables.append(name)
            texts.append("")
        elif name:
            texts[-1] += f"\n-- parts/{name}.lua\n{_read('parts', f'{name}.lua')}"
        else:
            parts = textwrap.indent(texts.pop(), "    ").strip("\n")
            texts[-1] += _BUILT_ON_FIRST_CALL.format(name=tables.pop(), parts=parts)
    return texts[0]


def _read(*path: str) -> str:
    return resources.files(__package__).joinpath("lua", *path).read_text(encoding="utf-8")


class Scripts:
    """Runs scripts with one connection's key prefix and clock."""

    def __init__(
        self, server: Server, key_prefix: str, *, remember_ids: float, retry_after: float, clock: Clock
    ) -> None:
        self._server = server
        self._key_prefix = key_prefix
        self._remember_ids = repr(remember_ids).encode()
        self._retry_after = repr(retry_after).encode()
        self._has_local_clock = clock == "local"
        self.limit_outcomes(KeepsHistory.keep_history, KeepsHistory.max_history)

    def limit_outcomes(self, keep_history: float, max_history: int) -> None:
        """Set the limits to which the scripts trim the history."""
        self.keep_history = keep_history
        self.max_history = max_history
        self._outcome_limits = f"{max_history} {keep_history!r}".encode() if keep_history else b""

    def run(self, name: str, *arguments: Argument) -> Any:
        """Run a script and return its reply, with all text as bytes."""
        script = load(name)
        now = repr(clock.now()) if self._has_local_clock else ""
        call = (1, self._key_prefix, now, self._remember_ids, self._retry_after, self._outcome_limits, *arguments)
        try:
            return self._server.run("EVALSHA", script.digest, *call)
        except UnknownScript:
            return self._server.run("EVAL", script.text, *call)

    def run_in_chunks(self, name: str, items: Sequence[Argument], size: int = PORTION) -> Iterator[Any]:
        """Run a script that takes a count and that many items, once per chunk. Yield the elements of its replies."""
        for chunk in chunked(items, size):
            yield from self.run(name, len(chunk), *chunk)

    def now(self) -> float:
        """Return the current time according to the connection's clock."""
        if self._has_local_clock:
            return clock.now()
        seconds, microseconds = self._server.run("TIME")
        return int(seconds) + int(microseconds) / 1_000_000


SEPARATOR = "\x1f"
"""Separates the fields of stored values. No name contains this character, and JSON escapes it."""

WAITING_LISTS = ("head", "ready")
"""The kinds of Redis list that hold the ids of ready jobs."""

WAITING_PREFIX = 17
"""The length of the prefix (sequence number and stop-on-failure flag) on each job id in a `waiting` sorted set."""


class KeyNames:
    """Builds the key names for one connection. All keys share one hash tag, so that a Cluster keeps them on one node.

    `prefix` separates applications that share a server. The following keys exist under ``{prefix:connection}:``.

    ====================  ===========  =============================================================================
    ``jobs``              hash         id: the stored job (fields and body, see `values`)
    ``head:QUEUE``        list         ids pushed to the front or recovered
    ``ready:QUEUE``       list         ids that a worker may take now
    ``delayed:QUEUE``     sorted set   ids by due time; due ones stay here until they are popped
    ``reserved:QUEUE``    sorted set   receipt and id by lease expiry
    ``waiting:QUEUE``     sorted set   ids waiting behind their partition's head job, by partition number
    ``partitions``        hash         partition number: its head job and its queue
    ``notify:QUEUE``      list         idle workers block on this list
    ``queues``            set          names of queues that have held a job
    ``paused``            hash         queue: end of the pause
    ``turns``             hash         queue: whether a ready or a due job is popped next
    ``progress``          hash         id: progress of a running job
    ``failed``            hash         id: the failed record; ``failed:*`` are its indexes
    ``keys``              hash         digest of a unique key: id of the job that holds the key, and its expiry
    ``chain:ID``          hash         an unfinished chain: its current link, and the planned jobs
    ``batch:ID``          hash         a batch: its counts, and the callbacks that have not been pushed
    ``batches``           sorted set   ids of batches, all with score 0, to paginate by id
    ``batches:over``      sorted set   ids of batches that may be pruned, by the time they finished
    ``ended:*``           hashes       remembered ids and settlements
    ``refs``              sorted set   digest and id of stored, failed and planned jobs, all with score 0
    ``history``           hash         segments of the log of outcomes; the string ``history:tail`` is the newest
    ``lock:KEY``          hash         holders of a lock; ``locks`` has the time of the next sweep
    ``limit:KEY``         hash         where to start searching for capacity in a rate limit
    ``slices:KEY``        sorted set   job starts in each time slice of a rate limit
    ``bookings``          hash         id: the job's reserved rate limit slots; ``bookings:until`` has expiries
    ``tally:KEY``         hash         a counter and its expiry
    ``records``           hash         id: the job's record; ``records:until`` has expiries
    ``records:moved``     hash         original id of a retried job with a record: its current id
    ``records:of:ID``     sorted set   original ids of the records of a chain or batch, all with score 0
    ``notes:KIND``        hash         notes by key; ``notes_at:KIND`` orders them, ``notes_until`` has all expiries
    ====================  ===========  =============================================================================

    Only remembered ids, rate limits, bookings, counters, and locks with a time limit expire.
    """

    def __init__(self, prefix: str, connection: str) -> None:
        for what, name in (("prefix", prefix), ("connection's name", connection)):
            if not name or not name.isprintable() or set("{}") & set(name):
                raise ConfigurationError(
                    f"A Redis {what} must be readable text without braces, such as 'myapp', not {name!r}."
                )
        self.prefix = f"{{{prefix}:{connection}}}:"

    def key(self, name: str) -> str:
        """Return the full key for this name."""
        return self.prefix + name

    def queue_key(self, kind: str, queue: str) -> str:
        """Return the key of this kind (ready, delayed, reserved, notify, ...) for the queue."""
        return f"{self.prefix}{kind}:{queue}"


def member(receipt: str, job_id: str) -> str:
    """Return the value that represents a reservation in the `reserved` sorted set."""
    return f"{receipt}{SEPARATOR}{job_id}"
