"""The stored names of repeated calls."""


def numbered(name: str, number: int) -> str:
    """Return the stored name of a name's nth call."""
    return name if number == 1 else f"{name} #{number}"
