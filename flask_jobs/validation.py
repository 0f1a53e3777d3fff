"""The former import path of `flask_jobs.driver.validation`."""

from .driver.validation import *  # noqa: F403
