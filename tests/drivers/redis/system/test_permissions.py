"""The ACL permissions listed in the Redis documentation are all that a connection needs."""

import re
from pathlib import Path

import pytest

from flask_jobs._internal.ids import new_id
from flask_jobs.driver.envelope import After, Progress
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.errors import StoreRefused
from flask_jobs.testing.contract.support import fail, pop, pop_one, push
from tests.support.servers import redis_cluster, redis_server

PAGE = (Path(__file__).parents[4] / "docs" / "stores" / "redis.md").read_text("utf-8")
USER = re.search(r"^user (shop on >secret .+)$", PAGE, re.MULTILINE)[1]
CLUSTER_PERMISSION = re.search(r"A Cluster also needs `([^`]+)`", PAGE)[1]


def test_the_documented_permissions_allow_every_operation(tmp_path):
    with redis_server(tmp_path, "--save", "") as server:
        server.client().execute_command("ACL", "SETUSER", *USER.split())

        run_every_operation(server.url.replace("//", "//shop:secret@"))

        assert server.client().execute_command("ACL", "LOG") == []


def test_the_documented_permissions_deny_other_prefixes(tmp_path):
    with redis_server(tmp_path, "--save", "") as server:
        server.client().execute_command("ACL", "SETUSER", *USER.split())
        driver = RedisDriver(server.url.replace("//", "//shop:secret@"), prefix="other", connection="redis")

        with pytest.raises(StoreRefused, match="the user lacks a permission"):
            push(driver)
        driver.close()


def test_the_info_permission_is_optional(tmp_path):
    with redis_server(tmp_path, "--save", "") as server:
        server.client().execute_command("ACL", "SETUSER", *USER.split(), "-info")

        run_every_operation(server.url.replace("//", "//shop:secret@"))


@pytest.mark.release
def test_the_documented_permissions_suffice_in_a_cluster(tmp_path):
    with redis_cluster(tmp_path) as nodes:
        for node in nodes:
            node.client().execute_command("ACL", "SETUSER", *USER.split(), CLUSTER_PERMISSION)

        run_every_operation(nodes[0].url.replace("redis://", "redis+cluster://shop:secret@"))

        assert [node.client().execute_command("ACL", "LOG") for node in nodes] == [[], [], []]


def run_every_operation(url):
    driver = RedisDriver(url, prefix="shop", connection="redis")
    driver.prepare()
    push(driver, 3)
    (late,) = push(driver, due=After(60.0))
    held = pop_one(driver)
    driver.renew([held])
    driver.note_progress(held, Progress(1, 2))
    driver.settle([fail(held)])
    token = new_id()
    pop(driver, token=token)
    assert len(driver.held(token)) == 1
    assert driver.recover(token) == 1
    driver.pause("default")
    assert driver.paused()
    driver.resume("default")
    driver.wait(["empty"], timeout=0.05, stopping=lambda: False)
    assert driver.find_failed(held.envelope.id)
    assert driver.newest_failed()
    assert driver.retry(held.envelope.id, new_id())
    assert [len(driver.jobs(queue)) for queue in driver.queues()] == [4]
    assert driver.cancel(late)
    assert driver.clear("default") == 3
    assert driver.flush() == driver.count_failed() == 0
    driver.close()
