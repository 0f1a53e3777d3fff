"""The driver interface: what a job store does for dispatchers and workers.

A driver stores envelopes, reserves due jobs for workers and settles reservations. Each operation is atomic. A driver
never runs a job, decides whether to retry it, or parses its body. It uses the store's clock, unless the connection is
configured to use the local clock.

Every driver implements `Driver`. The other classes are optional capabilities, which a driver declares by inheriting
from them. The contract suite (`flask_jobs.testing.contract`) has a test class for each capability; a driver that passes
the suite can be trusted with jobs.
"""

from .base import *  # noqa: F403
from .capabilities import *  # noqa: F403
