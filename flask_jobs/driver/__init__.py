"""The driver interface: what a job store does for dispatchers and workers.

A driver stores envelopes, reserves due jobs for workers and settles reservations, each step atomically. It never runs a
job, never decides about a retry and never reads a body. It uses the store's clock, unless the connection selects the
local one.

Every driver implements `Driver`. Each class after `Driver` is a capability, which a driver declares by inheriting from
that class. The contract suite (`flask_jobs.testing.contract`) has a test class for each capability; a driver that
passes the suite can be trusted with jobs.
"""

from .base import *  # noqa: F403
from .capabilities import *  # noqa: F403
