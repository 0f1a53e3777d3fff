"""Recognizes near misses of names."""


def is_typo(name: str, known: str) -> bool:
    """Whether the names differ by one letter or one transposition."""
    if len(name) != len(known):
        shorter, longer = sorted((name, known), key=len)
        return any(longer[:at] + longer[at + 1 :] == shorter for at in range(len(longer)))
    different = [pair for pair in zip(name, known, strict=True) if pair[0] != pair[1]]
    return len(different) == 1 or (len(different) == 2 and different[0] == different[1][::-1])
