"""The former import path of `flask_jobs.driver.rate_limits`."""

from .driver.rate_limits import *  # noqa: F403
