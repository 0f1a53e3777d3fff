"""The former import path of `flask_jobs.driver.history`."""

from .driver.history import *  # noqa: F403
