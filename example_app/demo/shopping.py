"""A client of the running shop, and functions that read the results from its files."""

from __future__ import annotations

import json
import mailbox
import sqlite3
import urllib.parse
import urllib.request
from contextlib import closing
from pathlib import Path
from typing import Any


class Shopper:
    """An HTTP client of the running shop."""

    def __init__(self, address: str) -> None:
        self.address = address

    def place_order(
        self, name: str, country: str, quantities: dict[str, int], *, method: str = "card"
    ) -> dict[str, Any]:
        """Place an order, and return the shop's response."""
        order = {
            "name": name,
            "email": f"{name.split()[0].lower()}@mail.example",
            "country": country,
            "method": method,
            "quantities": quantities,
        }
        return self._request("/orders", json.dumps(order).encode(), "application/json")

    def order(self, number: int) -> dict[str, Any]:
        """The current state of an order."""
        return self._request(f"/orders/{number}")

    def is_shipped(self, number: int) -> bool:
        """Whether the order was shipped, which is the last step."""
        return self.order(number)["shipped_at"] is not None

    def correct_country(self, customer: int, country: str) -> None:
        """Correct a mistyped country, as an employee does."""
        form = urllib.parse.urlencode({"country": country}).encode()
        self._request(f"/customers/{customer}", form, "application/x-www-form-urlencoded")

    def report_transfer(self, number: int, *, token: str) -> dict[str, Any]:
        """Report that an order's total was transferred, as the bank does, and return the shop's response."""
        transfer = {"id": f"TRF-{number:05d}", "order": number, "cents": self.order(number)["invoice"]["total_cents"]}
        return self._request("/webhooks/bank", json.dumps(transfer).encode(), "application/json", token=token)

    def start_export(self) -> str:
        """Start an export of all orders, and return its id."""
        return str(self._request("/exports", b"")["id"])

    def export(self, job_id: str) -> dict[str, Any]:
        """The current state of an export."""
        return self._request(f"/exports/{job_id}")

    def exported_orders(self, job_id: str) -> list[int]:
        """Download an export, and return its order numbers."""
        with urllib.request.urlopen(f"{self.address}/exports/{job_id}/orders.csv", timeout=10) as download:
            return [int(line.split(b",")[0]) for line in download.readlines()[1:]]

    def _request(
        self, path: str, body: bytes | None = None, content_type: str = "", *, token: str = ""
    ) -> dict[str, Any]:
        headers = {"Accept": "application/json"} | ({"Content-Type": content_type} if body else {})
        if token:
            headers["Authorization"] = f"Bearer {token}"
        request = urllib.request.Request(self.address + path, body, headers)
        with urllib.request.urlopen(request, timeout=10) as response:
            found: dict[str, Any] = json.load(response)
            return found


def add_past_orders(folder: Path, count: int) -> None:
    """Insert shipped orders, so that an export has work to do."""
    with closing(sqlite3.connect(folder / "shop.sqlite", timeout=30)) as database, database:
        customer = database.execute(
            "INSERT INTO customer (name, email, country, card) VALUES ('Cleo Berg', 'cleo@mail.example', 'SE', 'works')"
        ).lastrowid
        database.executemany(
            "INSERT INTO shop_order (customer_id, placed_at, status) VALUES (?, datetime('now', '-1 year'), 'SHIPPED')",
            [(customer,)] * count,
        )
        database.execute(
            "INSERT INTO order_line (order_id, product, quantity, unit_cents) "
            "SELECT id, 'Green tea', 1, 890 FROM shop_order WHERE customer_id = ?",
            (customer,),
        )


def invoice_files(folder: Path) -> list[str]:
    """The names of the invoice files, including unfinished ones."""
    return sorted(path.name for path in (folder / "invoices").glob("*"))


def invoice_rows(folder: Path) -> list[int]:
    """The order id of each invoice in the database."""
    with closing(sqlite3.connect(folder / "shop.sqlite")) as database:
        return [order for (order,) in database.execute("SELECT order_id FROM invoice ORDER BY order_id")]


def charges(folder: Path) -> list[str]:
    """The key of each charge that the payment provider has made."""
    path = folder / "payments.jsonl"
    return [json.loads(line)["key"] for line in path.read_text().splitlines()] if path.exists() else []


def mails(folder: Path, kind: str) -> list[str]:
    """The recipients of all mails of one kind in the mailbox."""
    path = folder / "mailbox.mbox"
    if not path.exists():
        return []
    with closing(mailbox.mbox(path, create=False)) as box:
        return sorted(str(mail["To"]) for mail in box if str(mail["Message-ID"]).startswith(f"<{kind}-"))
