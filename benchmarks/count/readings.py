"""The measured rows, and the file with their accepted readings."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import Enum, auto
from pathlib import Path

from ..contenders import OURS, Contender
from ..shop.sections import (
    BARE,
    DEFAULTS,
    DRAMATIQ_LOCKED,
    HUEY,
    HUEY_LOCKED,
    HUEY_TYPICAL,
    LOCKED,
    POSTGRESQL,
    PREFETCHING,
    TYPICAL_ID,
    TYPICAL_ROW,
)

STORE_NAMES = ("Redis", "PostgreSQL")

CONTENDERS = {
    "no-queue": BARE,
    "huey": HUEY,
    "default": DEFAULTS,
    "prefetch_rows": PREFETCHING,
    "huey-lock": HUEY_LOCKED,
    "dramatiq-lock": DRAMATIQ_LOCKED,
    "lock": LOCKED,
    "limit": replace(DEFAULTS, variant="rate limit"),
    "huey-all": replace(HUEY, variant="lock and rate limit"),
    "all": replace(DEFAULTS, variant="all three"),
    "request": DEFAULTS,
    "no-dispatch": replace(DEFAULTS, variant="no dispatch", stores=POSTGRESQL),
    "typical-huey": HUEY_TYPICAL,
    "typical-id": TYPICAL_ID,
    "typical-row": TYPICAL_ROW,
    "typical-huey-request": HUEY_TYPICAL,
    "typical-request": TYPICAL_ROW,
}
"""The library of each row."""

REQUESTS = {"request": "plain", "no-dispatch": "none", "typical-huey-request": "plain", "typical-request": "plain"}
"""The rows that measure a request, each with what it dispatches. The others measure a job."""


class Pace(Enum):
    """When the next request follows: immediately, once the worker is idle again, or at a fixed rate if no job runs."""

    BACKLOG = auto()
    ONE_BY_ONE = auto()
    UNSERVED = auto()


@dataclass(frozen=True, slots=True)
class Setup:
    """A worker and a stream of requests whose traffic with the store is counted.

    `job` is the variant that each request dispatches. `tolerance` is the share by which the counts that depend on
    timing may rise.
    """

    job: str
    pace: Pace
    contender: Contender = DEFAULTS
    tolerance: float = 0.1


SETUPS = {
    "backlog": Setup("short", Pace.BACKLOG),
    "idle-worker": Setup("short", Pace.ONE_BY_ONE),
    "five-queues": Setup("short", Pace.ONE_BY_ONE, replace(DEFAULTS, arguments="--queue a,b,c,d,default")),
    "other-queue": Setup("unserved", Pace.UNSERVED),
    "free-limit": Setup("free-limit", Pace.BACKLOG),
    "contended-lock": Setup("one-lock", Pace.BACKLOG, replace(DEFAULTS, threads=4), tolerance=0.2),
}
"""The rows that count traffic instead of instructions."""


@dataclass(frozen=True, slots=True)
class Row:
    """One kind of job or request on one store."""

    store: str
    name: str

    def __str__(self) -> str:
        return f"{self.store} {self.name}"

    @property
    def contender(self) -> Contender:
        """The library and its configuration."""
        return SETUPS[self.name].contender if self.name in SETUPS else CONTENDERS[self.name]

    @property
    def is_ours(self) -> bool:
        """Whether the row measures flask_jobs."""
        return self.contender.library == OURS


ROWS = [Row(store, name) for store in STORE_NAMES for name in CONTENDERS if store in CONTENDERS[name].stores]
TRAFFIC_ROWS = [Row(store, name) for store in STORE_NAMES for name in SETUPS]


@dataclass(frozen=True, slots=True)
class Reading:
    """The cost of one job or request. Instructions include the supervisor's; round trips are to all servers."""

    instructions: int
    round_trips: float
    type_lookups: int = 0

    @property
    def stable_instructions(self) -> int:
        """The instructions without those spent on misses of CPython's type cache, which depend on memory addresses."""
        return self.instructions - self.type_lookups


@dataclass(frozen=True, slots=True)
class Traffic:
    """What one job costs the store. The statements, or commands on Redis, are those of the request and the worker."""

    request_round_trips: float
    worker_round_trips: float
    statements: float


@dataclass(frozen=True, slots=True)
class Readings:
    """The readings of some rows, and the versions with which they were measured."""

    versions: Mapping[str, str]
    rows: Mapping[Row, Reading]
    traffic: Mapping[Row, Traffic] = field(default_factory=dict)

    def describe_differences(self, versions: Mapping[str, str]) -> list[str]:
        """Return a line for each of `versions` that differs from the recorded one."""
        return [
            f"{name}: {self.versions[name]} in the readings, {version} here"
            for name, version in versions.items()
            if self.versions.get(name, version) != version
        ]

    def merge(self, measured: Readings) -> Readings:
        """Return these readings updated with `measured`. Rows that were measured with other versions are dropped."""
        if self.describe_differences(measured.versions):
            return measured
        return Readings(
            {**self.versions, **measured.versions}, {**self.rows, **measured.rows}, {**self.traffic, **measured.traffic}
        )


def load_readings(path: Path) -> Readings:
    """Return the readings in a file, or empty ones if it does not exist."""
    if not path.exists():
        return Readings({}, {})
    document = json.loads(path.read_text("utf-8"))
    stored = document["rows"]
    traffic = document.get("traffic", {})
    return Readings(
        document["versions"],
        {row: Reading(**stored[str(row)]) for row in ROWS if str(row) in stored},
        {row: Traffic(**traffic[str(row)]) for row in TRAFFIC_ROWS if str(row) in traffic},
    )


def save_readings(readings: Readings, path: Path) -> None:
    """Replace the file, with the rows in a fixed order."""
    rows = {str(row): asdict(readings.rows[row]) for row in ROWS if row in readings.rows}
    traffic = {str(row): asdict(readings.traffic[row]) for row in TRAFFIC_ROWS if row in readings.traffic}
    document = {"versions": dict(readings.versions), "rows": rows, "traffic": traffic}
    path.write_text(json.dumps(document, indent=2) + "\n", "utf-8")
