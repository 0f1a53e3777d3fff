"""Exports all orders as CSV: a job that reports progress, resumes after a crash and returns its file name."""

from __future__ import annotations

import time
import uuid
from collections.abc import Sequence

import sqlalchemy as sa
from flask import current_app
from sqlalchemy.orm import selectinload

from flask_jobs import current_job

from ..extensions import db, jobs
from ..models import Order
from . import documents

HEADER = b"order,placed at,net in cents,status\r\n"

PAGE_SIZE = 200


@jobs.task("orders.export", queue="low", keep_result=3600)
def export_orders() -> str:
    """Write the orders page by page, and return the name of the file."""
    name = current_job.step("create file", _create_file)
    # The cursor includes the file's size, so a repeated page overwrites its first copy.
    cursor = current_job.cursor("orders", start=(0, 0, len(HEADER)))
    last_id, rows, size = cursor.value
    total = db.session.execute(sa.select(sa.func.count(Order.id))).scalar_one()
    message = f"resumed after row {rows}" if rows else ""
    while orders := _orders_after(last_id):
        time.sleep(current_app.config["SHOP_EXPORT_SECONDS"])
        size = documents.write_at(documents.export_path(name), size, b"".join(map(_line, orders)))
        last_id, rows = orders[-1].id, rows + len(orders)
        current_job.progress(rows, max(rows, total), message)
        cursor.commit((last_id, rows, size))
    return name


def _create_file() -> str:
    path = documents.export_path(f"{uuid.uuid4()}.csv")
    path.parent.mkdir(exist_ok=True)
    path.touch()
    documents.write_at(path, 0, HEADER)
    return path.name


def _orders_after(last_id: int) -> Sequence[Order]:
    page = sa.select(Order).where(Order.id > last_id).order_by(Order.id).limit(PAGE_SIZE)
    return db.session.scalars(page.options(selectinload(Order.lines))).all()


def _line(order: Order) -> bytes:
    return f"{order.id},{order.placed_at.isoformat()}Z,{order.net_cents},{order.status.value}\r\n".encode()
