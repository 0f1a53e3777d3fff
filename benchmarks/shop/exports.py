"""The parameters that the contention workload's jobs share with its measurements."""

JOB_SECONDS = 0.1

SLOTS = {"exclusive": 1, "limited": 3}
"""The slots of `WithoutOverlapping` and of `ConcurrencyLimit`."""

SECOND_CUSTOMER = -1
"""The number under which the second customer's job is recorded."""
