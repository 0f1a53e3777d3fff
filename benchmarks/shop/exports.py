"""The parameters that the jobs share with their measurements."""

JOB_SECONDS = 0.1
"""The duration of a job that holds a contended lock."""

WAIT_SECONDS = 0.05
"""The duration of an I/O-bound job."""

SHORT_SECONDS = 0.03
"""The duration of a job whose traffic is counted. It is just too long to be prefetched."""

SLOTS = {"exclusive": 1, "limited": 3}
"""The slots of `WithoutOverlapping` and of `ConcurrencyLimit`."""

SECOND_CUSTOMER = -1
"""The number under which the second customer's job is recorded."""
