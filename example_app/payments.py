"""A simulated payment provider: a file with one line per charge.

Like a real provider, it takes an idempotency key and charges the card only once per key. A job can therefore repeat the
call if its worker was killed before it stored the result.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from flask import current_app

from .locking import locked
from .money import euros

METHODS = {"card": "Card", "transfer": "Bank transfer"}

CARDS = {"works": "A test card", "declined": "A test card that is declined"}


class CardDeclined(Exception):
    """The customer's bank has declined the charge."""


class ProviderUnavailable(Exception):
    """The provider is not responding."""


def charge(key: str, cents: int, card: str) -> str:
    """Charge the card once per key, and return the payment id.

    Raises `CardDeclined` or `ProviderUnavailable`.
    """
    if _outage_flag().exists():
        raise ProviderUnavailable("The payment provider did not answer.")
    if card == "declined":
        raise CardDeclined(f"The bank declined a charge of {euros(cents)}.")
    ledger = _ledger()
    with locked(ledger.with_suffix(".lock")):
        keys = [entry["key"] for entry in charges()]
        if key not in keys:
            with ledger.open("a", encoding="utf-8") as file:
                file.write(json.dumps({"key": key, "cents": cents}) + "\n")
            keys.append(key)
    return f"PAY-{keys.index(key) + 1:05d}"


def set_outage(is_down: bool) -> None:
    """Start or end a simulated outage of the provider."""
    if is_down:
        _outage_flag().touch()
    else:
        _outage_flag().unlink(missing_ok=True)


def charges() -> list[dict[str, Any]]:
    """All charges, oldest first."""
    ledger = _ledger()
    return [json.loads(line) for line in ledger.read_text(encoding="utf-8").splitlines()] if ledger.exists() else []


def _ledger() -> Path:
    return Path(current_app.config["SHOP_FOLDER"]) / "payments.jsonl"


def _outage_flag() -> Path:
    """The provider is unavailable while this file exists."""
    return _ledger().with_name("payments.away")
