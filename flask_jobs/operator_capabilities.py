"""The former import path of `flask_jobs.driver.operator_capabilities`."""

from .driver.operator_capabilities import *  # noqa: F403
