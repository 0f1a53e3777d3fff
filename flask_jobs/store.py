"""The former import path of `flask_jobs.driver.locks`."""

from .driver.locks import *  # noqa: F403
