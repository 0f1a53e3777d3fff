"""The former import path of `flask_jobs.driver.pushes` and `flask_jobs.driver.notes`."""

from .driver.notes import *  # noqa: F403
from .driver.pushes import *  # noqa: F403
