"""Keeps a bulk method from bypassing a subclass that overrides only the method for a single job."""

from __future__ import annotations


def overrides_only(driver: object, method: str, *, without: str) -> bool:
    """Whether one of the driver's classes defines `method`, but not its bulk version, which `without` names."""
    return any(method in vars(cls) and without not in vars(cls) for cls in type(driver).__mro__)
