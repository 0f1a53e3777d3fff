"""The former import path of `flask_jobs.driver.envelope`."""

from .driver.envelope import *  # noqa: F403
