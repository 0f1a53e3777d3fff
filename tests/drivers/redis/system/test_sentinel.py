"""The driver finds the primary through Sentinels, with or without passwords and TLS, and follows a failover."""

import shutil
import signal
import subprocess
import threading
import time

import pytest
import redis

from flask_jobs.driver.envelope import Ack, Room
from flask_jobs.driver.pushes import Push
from flask_jobs.drivers.redis.driver import RedisDriver
from flask_jobs.errors import ConnectionLost, StoreRefused
from flask_jobs.testing.contract.support import envelope, id_list, pop_one, push
from tests.support.processes import wait_until
from tests.support.servers import free_port, redis_server, supports_tls


@pytest.mark.release
def test_the_driver_follows_a_sentinel_failover(tmp_path):
    folders = [tmp_path / name for name in ("primary", "replica", "sentinel")]
    for folder in folders:
        folder.mkdir()
    options = ["--save", "", "--repl-diskless-sync-delay", "0"]
    with redis_server(folders[0], *options) as primary, redis_server(folders[1], *options) as replica:
        replica.client().replicaof("127.0.0.1", primary.port)
        wait_until(lambda: replica.client().info("replication")["master_link_status"] == "up", what="the replica")
        with sentinel_of(primary, folders[2]) as sentinel:
            driver = RedisDriver(
                f"redis+sentinel://127.0.0.1:{sentinel.port}/jobs/0", prefix="sentinel", connection="redis"
            )
            ids = push(driver)
            wait_until(lambda: replica.client().dbsize() == primary.client().dbsize(), what="the replica's data")
            wait_until(lambda: sentinel.client().execute_command("SENTINEL", "REPLICAS", "jobs"), what="the sentinel")

            primary.kill()
            failures = push_until_stored(driver)

            assert failures
            assert replica.client().role()[0] == b"master"
            assert pop_one(driver).envelope.id == ids[0]
            driver.close()


def push_until_stored(driver):
    failures = 0
    sent = Push(envelope(queue="later"))
    end = time.monotonic() + 30
    while time.monotonic() < end:
        try:
            driver.push([sent])
        except (ConnectionLost, StoreRefused):
            failures += 1
            time.sleep(0.1)
        else:
            return failures
    raise AssertionError("no primary was found")


@pytest.fixture
def primary(tmp_path):
    (tmp_path / "primary").mkdir()
    with redis_server(tmp_path / "primary", "--save", "") as primary:
        yield primary


def test_a_late_reply_is_not_mistaken_for_the_next_reply_when_using_sentinel(primary, tmp_path, open_driver):
    with sentinel_of(primary, tmp_path, down_after=60_000) as sentinel:
        driver = open_driver(f"redis+sentinel://127.0.0.1:{sentinel.port}/jobs/0?socket_timeout=1.5")
        first, second = push(driver, 2)
        driver.pop(["empty"], "early", Room())  # loads the script
        primary.signal(signal.SIGSTOP)
        with pytest.raises(ConnectionLost):
            driver.pop(["default"], "late", Room())

        # The next command is sent before the server resumes and replies to the previous one.
        resume = threading.Timer(0.1, primary.signal, [signal.SIGCONT])
        resume.start()
        held = pop_one(driver)
        resume.join()

        assert held.envelope.id == second
        assert driver.settle([Ack(held)]).stale == ()
        assert id_list(driver.held("late")) == [first]


def test_sentinels_can_have_a_separate_password(primary, tmp_path, open_driver):
    with sentinel_of(primary, tmp_path) as sentinel:
        sentinel.client().execute_command("ACL SETUSER", "default", "resetpass", ">of-sentinels")
        url = f"redis+sentinel://127.0.0.1:{sentinel.port}/jobs/0"
        without, wrong, right = [
            open_driver(url + query) for query in ("", "?sentinel_password=wrong", "?sentinel_password=of-sentinels")
        ]

        for driver in (without, wrong):
            with pytest.raises(StoreRefused, match="sentinel_password="):
                push(driver)
        assert push(right)


def test_a_sentinel_only_has_to_report_the_fields_that_redis_py_reads(primary, tmp_path, open_driver, monkeypatch):
    read_response = redis.Connection.read_response

    def read_without_epoch(connection, *arguments, **options):
        reply = read_response(connection, *arguments, **options)
        for state in reply if isinstance(reply, list) else ():
            if isinstance(state, list) and "config-epoch" in state:
                start = state.index("config-epoch")
                del state[start : start + 2]
        return reply

    monkeypatch.setattr(redis.Connection, "read_response", read_without_epoch)
    with sentinel_of(primary, tmp_path, down_after=60_000) as sentinel:
        driver = open_driver(f"redis+sentinel://127.0.0.1:{sentinel.port}/jobs/0")
        (job_id,) = push(driver)

        assert pop_one(driver).envelope.id == job_id


def test_the_error_for_an_unreachable_sentinel_hides_its_password(open_driver):
    driver = open_driver(f"redis+sentinel://127.0.0.1:{free_port()}/jobs/0?sentinel_password=secret")

    with pytest.raises(ConnectionLost, match=r"no Sentinel reports a primary named 'jobs': .*refused") as lost:
        push(driver)

    messages = [str(error) for error in (lost.value, lost.value.__cause__, lost.value.__cause__.__context__)]
    assert not [text for text in messages if "secret" in text]


def test_sentinels_and_the_primary_can_use_tls(tmp_path, open_driver):
    folders = [tmp_path / name for name in ("primary", "sentinel")]
    ports = [free_port(), free_port()]
    options = tls_options(tmp_path)
    for folder in folders:
        folder.mkdir()
    with (
        redis_server(folders[0], "--save", "", "--tls-port", str(ports[0]), *options) as primary,
        sentinel_of(primary, folders[1], "--tls-port", str(ports[1]), *options, port=ports[0]),
    ):
        url = f"rediss+sentinel://127.0.0.1:{ports[1]}/jobs/0"

        with pytest.raises(ConnectionLost, match="CERTIFICATE_VERIFY_FAILED"):
            push(open_driver(url))
        assert push(open_driver(f"{url}?ssl_ca_certs={tmp_path / 'cert.pem'}"))
        for address in (url, f"rediss://127.0.0.1:{ports[0]}/0"):
            assert push(open_driver(f"{address}?ssl_cert_reqs=CERT_NONE"))
            with pytest.raises(ConnectionLost, match="CERTIFICATE_VERIFY_FAILED"):
                push(open_driver(f"{address}?ssl_cert_reqs=CERT_REQUIRED"))


@pytest.mark.parametrize(("scheme", "advice"), [("redis", "use rediss://"), ("rediss", "ssl_ca_certs=")])
def test_a_tls_error_names_the_setting_that_helps(tmp_path, open_driver, scheme, advice):
    port = free_port()
    with redis_server(tmp_path, "--save", "", "--tls-port", str(port), *tls_options(tmp_path)):
        for topology in ("", "+cluster", "+sentinel"):
            path = "/jobs/0" if topology == "+sentinel" else ""
            with pytest.raises(ConnectionLost, match=advice):
                push(open_driver(f"{scheme}{topology}://127.0.0.1:{port}{path}"))
        assert push(open_driver(f"rediss://127.0.0.1:{port}?ssl_cert_reqs=none"))


def sentinel_of(primary, folder, *options, port=None, down_after=500):
    """Start a Sentinel that monitors the primary, at `port` if given."""
    configuration = folder / "sentinel.conf"
    configuration.write_text(
        f"sentinel monitor jobs 127.0.0.1 {port or primary.port} 1\n"
        f"sentinel down-after-milliseconds jobs {down_after}\n"
        "sentinel failover-timeout jobs 3000\n"
    )
    return redis_server(folder, *options, sentinel=configuration)


def tls_options(folder):
    """Create a certificate in the folder, and return the server options that enable TLS."""
    openssl = shutil.which("openssl")
    if openssl is None or not supports_tls():
        pytest.skip("there is no openssl to make a certificate with, or the Redis server was built without TLS")
    command = "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    files = ["-keyout", "key.pem", "-out", "cert.pem"]
    subprocess.run([openssl, *command.split(), *files], cwd=folder, check=True, capture_output=True)
    key, certificate = str(folder / "key.pem"), str(folder / "cert.pem")
    return [
        *["--tls-key-file", key, "--tls-cert-file", certificate, "--tls-ca-cert-file", certificate],
        *["--tls-auth-clients", "no", "--tls-replication", "yes"],
    ]
