"""Decides under which keys, and as which holders, a job takes a lock.

`WithoutOverlapping` and `ConcurrencyLimit` store their locks under different prefixes, and workers of earlier releases
look at only one of them. An exclusive lock is therefore also taken under the other prefix. This second hold is its
*mirror*. Holder ids record which holds are mirrors, and which are slots of a semaphore: a lock with a limit above 1.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace

from ..driver.locks import Holder, Taken, stored_key

OVERLAP = "overlap"
CONCURRENCY = "concurrency"

_MIRROR = "mirror"
_SEMAPHORE = "semaphore"


def holders_by_key(key: str, holder: Holder, limit: int) -> dict[str, Holder]:
    """Return the keys that the lock consists of, each with its holder.

    All jobs take the keys in this order, so two jobs never hold one each.
    """
    if limit > 1:
        return {key: replace(holder, receipt=_receipt(_SEMAPHORE, holder.receipt))}
    kind, separator, rest = key.partition("/")
    if not separator or kind not in (OVERLAP, CONCURRENCY):  # a subclass has a prefix of its own
        return {key: holder}
    mirror = replace(holder, receipt=_mirror_receipt(stored_key(key), holder.id))
    return {f"{each}/{rest}": holder if each == kind else mirror for each in (OVERLAP, CONCURRENCY)}


def kept_holder(job_id: str, *, shares_connection: bool) -> Holder:
    """Return the holder of a job's locks after a yield. Its id records whether the job is on the store's connection."""
    return Holder(job_id, "yielded" if shares_connection else "yielded-elsewhere")


def find_kept_holder(key: str, taken: Taken, *, shares_connection: bool) -> Holder | None:
    """Return the holder of this key if it is a `kept_holder`, or the mirror of one."""
    kept = kept_holder(taken.job_id, shares_connection=shares_connection)
    # The key may have been kept by either kind of lock.
    candidates = (holders_by_key(each, kept, 1)[key] for each in holders_by_key(key, kept, 1))
    return next((holder for holder in candidates if holder.id == taken.holder), None)


def mirror_id(key: str, holder_id: str, *, job_id: str) -> str:
    """Return the holder id of a hold's mirror. `key` is the hold's key, in stored form."""
    return Holder(job_id, _mirror_receipt(key, holder_id)).id


def is_mirror(holder_id: str) -> bool:
    """Whether this holder id belongs to the mirror of a lock."""
    return holder_id.endswith(f"/{_MIRROR}")


def is_semaphore(holder_id: str) -> bool:
    """Whether this holder id belongs to a slot of a semaphore. Earlier releases did not record that."""
    return holder_id.endswith(f"/{_SEMAPHORE}")


def _mirror_receipt(key: str, holder_id: str) -> str:
    return _receipt(_MIRROR, f"{key} {holder_id}")


def _receipt(role: str, identity: str) -> str:
    # A digest keeps the holder id short enough to be stored verbatim, so that its role stays readable.
    return f"{hashlib.sha256(identity.encode()).hexdigest()[:32]}/{role}"
