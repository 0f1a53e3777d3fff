"""A connection is reused for many commands, and never shared between processes."""

import os
import subprocess
import sys
import textwrap

import pytest

from flask_jobs.drivers.redis.client import Server


@pytest.fixture
def server(redis_url):
    server = Server.at(redis_url, key="{a:b}:")
    yield server
    server.close()


def test_consecutive_commands_reuse_the_connection(server):
    ids = {server.run("CLIENT", "ID") for _ in range(5)}

    assert len(ids) == 1


def test_a_connection_that_the_server_has_closed_is_replaced_before_anything_is_sent(server, client):
    old = server.run("CLIENT", "ID")
    client.client_kill_filter(_id=str(old))

    new = server.run("CLIENT", "ID")

    assert new != old


def test_a_closed_client_reconnects(server):
    old = server.run("CLIENT", "ID")
    server.close()

    new = server.run("CLIENT", "ID")

    assert new != old


def test_a_forked_process_opens_a_new_connection(redis_url):
    program = textwrap.dedent(
        """
        import os, sys
        from flask_jobs.drivers.redis.client import Server
        server = Server.at(sys.argv[1], key="{a:b}:")
        first = server.run("CLIENT", "ID")
        if (child := os.fork()) == 0:
            os._exit(server.run("CLIENT", "ID") == first)
        assert os.waitpid(child, 0)[1] == 0
        assert server.run("CLIENT", "ID") == first
        """
    )

    result = subprocess.run([sys.executable, "-c", program, redis_url], env=dict(os.environ), timeout=30, check=False)

    assert result.returncode == 0
