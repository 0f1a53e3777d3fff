"""A unique job whose key ignores its arguments gets a warning."""

from dataclasses import dataclass

import pytest

from flask_jobs import Job
from flask_jobs.cli import jobs_cli


class Sync(Job):
    unique = True

    def handle(self):
        pass


@dataclass
class SyncRegion(Sync):
    region: str


def check(shop):
    result = shop.app.test_cli_runner().invoke(jobs_cli, ["check", "--no-store"])
    assert result.exit_code == 0
    return result.output


@pytest.mark.parametrize(
    ("options", "is_stored", "warnings"),
    [
        ({"unique": True}, False, 1),
        ({"unique": "until_processing"}, False, 1),
        ({"unique": True, "unique_id": lambda region: ""}, False, 0),
        ({"unique": True, "unique_id": lambda region: region}, True, 0),
        ({}, True, 0),
    ],
)
def test_check_and_the_first_dispatch_warn_of_a_missing_unique_id(jobs_shop, caplog, options, is_stored, warnings):
    sync = jobs_shop.jobs.task("sync", **options)(lambda region: None)

    stored = [bool(jobs_shop.jobs.dispatch(sync(region))) for region in ("eu", "us")]

    assert stored == [True, is_stored]
    assert caplog.text.count("[unique-id]") == check(jobs_shop).count("[unique-id]") == warnings


@pytest.mark.parametrize(("cls", "warnings"), [(Sync, 0), (SyncRegion, 1)])
def test_only_a_job_with_arguments_needs_a_unique_id(jobs_shop, cls, warnings):
    jobs_shop.jobs.register("sync")(cls)
    jobs_shop.jobs.task("sync-all", unique=True)(lambda: None)

    assert check(jobs_shop).count("[unique-id]") == warnings
