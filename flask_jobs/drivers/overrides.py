"""Keeps a bulk method from bypassing a subclass that overrides only the method for a single job."""

from __future__ import annotations


def overrides_only(driver: object, method: str, *, without: str) -> bool:
    """Whether the driver or one of its classes defines `method`, but not its bulk version, which `without` names."""
    owners = (driver, *type(driver).__mro__)
    return any(method in vars(owner) and without not in vars(owner) for owner in owners)
