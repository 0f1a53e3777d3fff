"""The former import path of `flask_jobs.driver.stored`."""

from .driver.stored import *  # noqa: F403
