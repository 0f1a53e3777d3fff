"""Reads the metadata of a job outside its attempts."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from ..driver import Driver, KeepsRecords
from ..driver.envelope import Reservation
from .service import AppRecords


def read_stored_meta(records: AppRecords, driver: Driver, reservation: Reservation) -> Mapping[str, Any]:
    """Return the metadata of the job's dispatch, with the updates in its record."""
    meta = records.meta_of(reservation.envelope)
    record = driver.find_record(reservation.envelope.id) if isinstance(driver, KeepsRecords) else None
    if record is not None and (data := records.load(record)).belongs_to(reservation):
        meta = {**meta, **data.meta_updates}
    return MappingProxyType(records.decode_meta(meta, records.load_rows))
