"""Runs the Lua scripts, and names the keys of a connection.

Each transition of a job is one script. A script is called by its hash, and sent whole if the server does not know it.

`lua/NAME.lua` is a script, `lua/parts/NAME.lua` a part that several scripts share. A script lists its parts in lines
that begin with ``-- uses:``. Parts in ``name(...)`` build the table `name` when the script first calls ``name()``, so
that they cost nothing before. `python -m tests.support.print_lua NAME` prints a script with its parts.
"""

from __future__ import annotations

import hashlib
import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Any

from ... import clock
from ...config import Clock
from ...errors import ConfigurationError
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


@dataclass(frozen=True, slots=True)
class Script:
    """The whole text of a script, and the hash by which the server knows it."""

    text: str
    digest: str


@cache
def load(name: str) -> Script:
    """Read a script and insert the parts that it uses between its description and its code."""
    description, *uses, code = _USES.split(_read(f"{name}.lua"))
    text = f"{description}{_joined_parts(' '.join(uses))}\n-- {name}.lua\n{code}"
    return Script(text, hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest())


def _joined_parts(uses: str) -> str:
    tables, texts = [""], [""]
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
    """Runs scripts for one connection, with its key prefix and its clock."""

    def __init__(
        self, server: Server, key_prefix: str, *, remember_ids: float, retry_after: float, clock: Clock
    ) -> None:
        self._server = server
        self._key_prefix = key_prefix
        self._remember_ids = repr(remember_ids)
        self._retry_after = repr(retry_after)
        self._present: Callable[[], str] = _local_time if clock == "local" else _no_time

    def run(self, name: str, *arguments: Argument) -> Any:
        """Run a script and return its answer, with all text as bytes."""
        script = load(name)
        call = (1, self._key_prefix, self._present(), self._remember_ids, self._retry_after, *arguments)
        try:
            return self._server.run("EVALSHA", script.digest, *call)
        except UnknownScript:
            return self._server.run("EVAL", script.text, *call)

    def now(self) -> float:
        """Return the present by the connection's clock."""
        present = self._present()
        if present:
            return float(present)
        seconds, microseconds = self._server.run("TIME")
        return int(seconds) + int(microseconds) / 1_000_000


def _local_time() -> str:
    return repr(clock.now())


def _no_time() -> str:
    return ""


SEPARATOR = "\x1f"
"""Separates the fields of stored values. No name contains this character, and JSON only escaped."""

WAITING_LISTS = ("head", "ready")
"""The kinds of lists that hold waiting ids."""

WAITING_PREFIX = 17
"""Characters before the id in a member of the sorted set `waiting`: its place, and whether it stops its partition."""


@dataclass(frozen=True, slots=True)
class KeyNames:
    """Names the keys of one connection. They share one hash tag, so that a Cluster keeps them on one node.

    Under the prefix ``{prefix:connection}:`` there are

    ====================  ===========  =============================================================================
    ``jobs``              hash         id: the stored job (fields and body, see `values`)
    ``head:QUEUE``        list         ids pushed to the front or recovered
    ``ready:QUEUE``       list         ids that a worker may take now
    ``delayed:QUEUE``     sorted set   ids by due time; due ones stay here until they are popped
    ``reserved:QUEUE``    sorted set   receipt and id by the end of the lease
    ``waiting:QUEUE``     sorted set   ids that wait behind others of their partition, by the partition's number
    ``partitions``        hash         number of a partition: its first job, which the others wait for, and its queue
    ``notify:QUEUE``      list         idle workers block on this list
    ``queues``            set          names of queues that have held a job
    ``paused``            hash         queue: end of the pause
    ``turns``             hash         queue: which jobs are next, the ready or the due ones
    ``progress``          hash         id: progress of a running job
    ``failed``            hash         id: the failed record; ``failed:*`` are its indexes
    ``keys``              hash         digest of a unique key: id of the job that holds the key, and its time limit
    ``chain:ID``          hash         a chain that has not ended: its current link, and the planned jobs
    ``batch:ID``          hash         a batch: its counts, and the callbacks that have not been pushed
    ``batches``           sorted set   ids of batches, all with score 0, so that pages go by id
    ``batches:over``      sorted set   ids of batches that may be pruned, by the time they finished
    ``ended:*``           hashes       remembered ids and settlements
    ``lock:KEY``          hash         holders of a lock; ``locks`` says when to check them
    ``limit:KEY``         hash         where to look for room in a rate limit
    ``slices:KEY``        sorted set   starts in each slice of time of a rate limit
    ``bookings``          hash         id: the later starts that a job has booked; ``bookings:until`` has their ends
    ``tally:KEY``         hash         a count and its end
    ``records``           hash         id: the job's record; ``records:until`` says when each is due for deletion
    ``records:moved``     hash         first id of a retried job with a record: its current id
    ``records:of:ID``     sorted set   first ids of the records of a chain or batch, all with score 0
    ``notes:KIND``        hash         notes by key; ``notes_at:KIND`` orders them, ``notes_until`` has the ends of all
    ====================  ===========  =============================================================================

    Remembered ids, limits, bookings, counts, and locks with a time limit expire. No other key does.
    """

    prefix: str

    @classmethod
    def of(cls, prefix: str, connection: str) -> KeyNames:
        """Return the names for a connection. The prefix separates applications that share a server."""
        for what, name in (("prefix", prefix), ("connection's name", connection)):
            if not name or not name.isprintable() or set("{}") & set(name):
                raise ConfigurationError(
                    f"A Redis {what} must be readable text without braces, such as 'myapp', not {name!r}."
                )
        return cls(f"{{{prefix}:{connection}}}:")

    def key(self, name: str) -> str:
        """Return the full key for this name."""
        return self.prefix + name

    def queue_key(self, kind: str, queue: str) -> str:
        """Return the key of this kind (ready, delayed, reserved, notify, ...) for the queue."""
        return f"{self.prefix}{kind}:{queue}"


def member(receipt: str, job_id: str) -> str:
    """Return the member of the sorted set `reserved` that stands for a reservation."""
    return f"{receipt}{SEPARATOR}{job_id}"
