"""The shop's files. All but exports are written atomically."""

from __future__ import annotations

import datetime as dt
import os
import tempfile
import time
from pathlib import Path
from typing import IO

from flask import current_app

from ..models import Invoice, Order


def invoice_path(invoice: Invoice) -> Path:
    """The path of an invoice's document."""
    return _folder("invoices") / f"{invoice.number}.html"


def label_path(order: Order) -> Path:
    """The path of the label for an order's parcel."""
    return _folder("labels") / f"order-{order.id:05d}.txt"


def report_path(day: dt.date) -> Path:
    """The path of the sales report of a day."""
    return _folder("reports") / f"sales-{day.isoformat()}.csv"


def export_path(name: str) -> Path:
    """The path of an export of orders."""
    return _folder("exports") / name


def write_at(path: Path, offset: int, data: bytes) -> int:
    """Durably replace an existing file's content from `offset` on, and return its new size."""
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
        size = file.truncate()
        os.fsync(file.fileno())
    return size


def write(path: Path, text: str) -> None:
    """Write a file atomically: readers never see partial content, even if the writer is killed.

    The text is written to a temporary file in the same folder, which is then renamed.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(
        "w", encoding="utf-8", newline="", dir=path.parent, prefix=f"{path.name}.", suffix=".part", delete=False
    ) as part:
        _print(part, text)
    os.replace(part.name, path)
    for left_behind in path.parent.glob(f"{path.name}.*.part"):
        left_behind.unlink(missing_ok=True)  # from writers that were killed


def delete_old_files(*, before: dt.datetime) -> None:
    """Delete the labels and exports that were written before this time."""
    for path in (*_folder("labels").glob("*.txt"), *_folder("exports").glob("*.csv")):
        if path.stat().st_mtime < before.timestamp():
            path.unlink(missing_ok=True)


def _print(file: IO[str], text: str) -> None:
    half = len(text) // 2
    file.write(text[:half])
    file.flush()
    time.sleep(current_app.config["SHOP_PRINT_SECONDS"])
    file.write(text[half:])
    file.flush()
    os.fsync(file.fileno())


def _folder(name: str) -> Path:
    return Path(current_app.config["SHOP_FOLDER"]) / name
