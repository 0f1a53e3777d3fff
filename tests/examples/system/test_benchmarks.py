"""The benchmarks run and produce their tables."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest
import redis

from benchmarks.count.readings import Row
from benchmarks.count.traffic import measure_traffic, watch_commands
from benchmarks.shop.dead_rows import keep_dead_rows
from benchmarks.shop.deployment import deploy
from benchmarks.shop.network import open_proxy
from benchmarks.shop.sections import DEFAULTS
from benchmarks.shop.targets import compare_with_targets
from benchmarks.stores import STORES
from tests.support.databases import POSTGRESQL, required_server
from tests.support.servers import redis_server

ROOT = Path(__file__).parents[3]
NUMBERS = r"\|( *[\d.,]+ \|)"
RATIO = r" *(?:–|[\d.]+ \([\d.]+ to [\d.]+\)) \|"
SHOP = ("-m", "benchmarks.shop", "--tiny", "--runs", "1")

needs_compiler = pytest.mark.skipif(not shutil.which("cc"), reason="The proxy needs a C compiler.")


@pytest.fixture
def redis_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Point the benchmarks at a private Redis server, because they use whole databases."""
    with redis_server(tmp_path) as server:
        monkeypatch.setenv("FLASK_JOBS_BENCH_REDIS", server.url)
        yield server.url


@pytest.fixture
def postgresql(monkeypatch: pytest.MonkeyPatch) -> None:
    url = required_server(POSTGRESQL).render_as_string(hide_password=False)
    monkeypatch.setenv("FLASK_JOBS_BENCH_POSTGRESQL", url)
    monkeypatch.setattr("benchmarks.stores.POSTGRESQL", url)


@pytest.mark.release
def test_the_shop_benchmark_replaces_only_the_sections_it_measured(tmp_path: Path) -> None:
    results_file = tmp_path / "RESULTS.md"
    results_file.write_text("## Shop workload\n\noutdated\n\n## Bulk dispatch\n\n7 runs\n")
    options = ["--store", "SQLite", "--only", "flask_jobs", "--only", "no queue", "--write", str(results_file)]

    _run_python(*SHOP, "--section", "throughput", *options)

    _, shop, bulk = results_file.read_text().split("\n## ")
    for name in ("flask_jobs", "no queue"):
        assert re.search(rf"^\| {name} *{NUMBERS}$", shop, re.MULTILINE), shop
        assert re.search(rf"^\| {name}, 1 thread *{NUMBERS}{{4}}{RATIO}$", shop, re.MULTILINE), shop
    assert "outdated" not in shop
    assert "1 run of" in shop
    assert bulk == "Bulk dispatch\n\n7 runs\n"


@pytest.mark.release
@pytest.mark.parametrize(("section", "rows"), [("contention", 6), ("pick-up", 1), ("recovery", 1)])
def test_a_section_prints_a_figure_in_each_row(section: str, rows: int) -> None:
    output = _run_python(*SHOP, "--section", section, "--store", "SQLite", "--only", "flask_jobs")

    assert len(re.findall(rf"^\| [^|]+{NUMBERS}$", output, re.MULTILINE)) == rows, output


@pytest.mark.release
@needs_compiler
@pytest.mark.usefixtures("redis_url", "postgresql")
def test_the_latency_section_counts_round_trips_and_prints_targets_only_on_stderr() -> None:
    done = _run(*SHOP, "--section", "latency", "--store", "Redis", "--only", "flask_jobs")

    for threads in ("1 thread", "8 threads"):
        row = re.search(rf"^\| flask_jobs, {threads} *{NUMBERS}{{3}}{RATIO}$", done.stdout, re.MULTILINE)
        assert row, done.stdout + done.stderr
        assert float(row[1].strip(" |")) > 0
    assert re.search(r"^Redis: round trips/job of flask_jobs, 8 threads: [\d.]+ \(target", done.stderr, re.MULTILINE)
    assert "target" not in done.stdout


@pytest.mark.release
@pytest.mark.usefixtures("postgresql")
def test_the_latency_section_is_skipped_without_a_compiler(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", os.fspath(tmp_path))

    output = _run_python(*SHOP, "--section", "latency", "--store", "PostgreSQL", "--only", "no queue")

    assert output == "Left out: --section latency (its proxy needs a C compiler, and `cc` is not on the PATH).\n"


@needs_compiler
def test_the_proxy_delays_and_counts_each_round_trip(redis_url: str) -> None:
    with open_proxy(redis_url, 6379, 0.02) as proxy, redis.Redis("127.0.0.1", proxy.port) as client:
        client.ping()
        before, began = proxy.count_round_trips(), time.monotonic()
        client.set("number", 1)
        replies = client.pipeline(transaction=False).incr("number").incr("number").execute()

        assert time.monotonic() - began >= 0.04
        assert replies == [2, 3]
        assert proxy.count_round_trips() - before == 2


@needs_compiler
def test_the_delay_of_the_proxy_can_be_changed_for_open_connections(redis_url: str) -> None:
    with open_proxy(redis_url, 6379, 0) as proxy, redis.Redis("127.0.0.1", proxy.port) as client:
        client.ping()
        proxy.set_delay(0.1)
        began = time.monotonic()
        client.ping()

        assert time.monotonic() - began >= 0.1


@needs_compiler
def test_the_proxy_counts_statements_but_not_transaction_control() -> None:
    url = required_server(POSTGRESQL).set(drivername="postgresql").render_as_string(hide_password=False)
    with (
        open_proxy(url, 5432, 0) as proxy,
        psycopg.connect(url, host="127.0.0.1", port=proxy.port, sslmode="disable", gssencmode="disable") as connection,
    ):
        connection.execute("SET LOCAL work_mem = '8MB'; SELECT repeat('C', 200000); SELECT 2")
        connection.execute("SELECT %s", [3])
        connection.commit()

        assert proxy.count_statements() == 3


def test_the_commands_of_one_redis_database_are_counted_including_those_in_scripts(redis_url: str) -> None:
    url = urlsplit(redis_url)
    watched, other = (url._replace(path=f"/{number}").geturl() for number in (1, 2))
    with redis.Redis.from_url(watched) as client, redis.Redis.from_url(other) as stranger:
        client.ping()
        with watch_commands(watched) as count_commands:
            client.eval("redis.call('SET', KEYS[1], ARGV[1]); redis.call('GET', KEYS[1])", 1, "key", b"\xff")
            stranger.set("key", 1)

            assert count_commands() == 3


@pytest.mark.release
@needs_compiler
@pytest.mark.usefixtures("postgresql")
def test_the_traffic_of_a_request_and_of_its_worker_are_counted_separately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.shop.network.POSTGRESQL", os.environ["FLASK_JOBS_BENCH_POSTGRESQL"])

    traffic = measure_traffic(Row("PostgreSQL", "backlog"))

    assert 4 <= traffic.request_round_trips < 6
    assert traffic.worker_round_trips >= 1
    assert traffic.statements >= 3


@pytest.mark.release
@needs_compiler
@pytest.mark.usefixtures("redis_url", "postgresql")
def test_the_server_cpu_section_has_a_figure_for_each_pace_and_latency() -> None:
    output = _run_python(*SHOP, "--section", "server-cpu", "--store", "Redis", "--only", "flask_jobs")

    row = re.search(rf"^\| Redis: flask_jobs *{NUMBERS}{{4}}$", output, re.MULTILINE)
    assert row, output
    assert float(row[1].strip(" |").replace(",", "")) > 0


@pytest.mark.release
@pytest.mark.usefixtures("postgresql")
def test_the_long_transaction_section_measures_both_drains() -> None:
    output = _run_python(*SHOP, "--section", "long-transaction", "--store", "PostgreSQL", "--only", "flask_jobs")

    assert re.search(rf"^\| flask_jobs, 1 thread *{NUMBERS}{{3}}$", output, re.MULTILINE), output


@pytest.mark.release
@pytest.mark.usefixtures("postgresql")
def test_dead_rows_survive_a_vacuum_while_the_long_transaction_is_open() -> None:
    (store,) = (each for each in STORES if each.name == "PostgreSQL")
    query = "SELECT count(*), pg_relation_size('flask_jobs') FROM flask_jobs"

    with deploy(DEFAULTS, store) as shop, psycopg.connect(shop.database.url, autocommit=True) as connection:
        shop.request(1, "invoice")
        with keep_dead_rows(shop.database.url, "flask_jobs", 1_000):
            shop.database.take_stock()
            [(rows, size)] = connection.execute(query)

    assert rows == 0
    assert size > 2 * 1_000 * 100  # two versions of each row, of more than 100 bytes


@pytest.mark.release
def test_a_failing_contender_is_reported_and_the_others_are_still_measured() -> None:
    script = (
        "from dataclasses import replace\n"
        "from benchmarks.shop import __main__, sections\n"
        "contenders = [sections.BARE, replace(sections.DEFAULTS, threads=0)]\n"
        "sections.SECTIONS['throughput'] = replace(sections.SECTIONS['throughput'], contenders=contenders)\n"
        "__main__.main()\n"
    )

    done = _run("-c", script, "--tiny", "--runs", "1", "--section", "throughput", "--store", "SQLite")

    assert re.search(r"^\| flask_jobs, 0 threads *\|( *failed \|){5}$", done.stdout, re.MULTILINE), done.stdout
    assert re.search(rf"^\| no queue, 1 thread *{NUMBERS}{{4}}{RATIO}$", done.stdout, re.MULTILINE), done.stdout
    assert re.search(r"^Failed: flask_jobs, 0 threads on SQLite \(.*--threads", done.stderr, re.MULTILINE)


def test_a_target_is_compared_with_the_median_of_the_ratios_to_the_fastest_peer() -> None:
    rows = {
        "no queue, 1 thread": {"jobs/s": [900, 900, 900]},
        "flask_jobs, 8 threads": {"jobs/s": [130, 200, 420]},
        "Huey, 8 threads": {"jobs/s": [50, 50, 50]},
        "PgQueuer, 8 threads": {"jobs/s": [100, 200, 300]},
        "Celery, 1 thread": {"jobs/s": ["failed"] * 3},
    }

    assert list(compare_with_targets("latency", {"PostgreSQL": rows})) == [
        "PostgreSQL: jobs/s of flask_jobs, 8 threads relative to PgQueuer, 8 threads: 1.30 ±15% (target ≥ 1.15, met)"
    ]


@pytest.mark.release
def test_executor_overhead_is_measured_with_and_without_signing() -> None:
    output = _run_python("-m", "benchmarks.executor", "--jobs", "20", "--repeats", "2")

    for kind in ("signed", "JOBS_SIGN off"):
        assert re.search(rf"^\| {kind} *{NUMBERS}{{4}}$", output, re.MULTILINE), output


@pytest.mark.release
def test_compare_script_benchmarks_a_checkout_with_and_without_open_dashboards() -> None:
    options = ["--store", "SQLite", "--rounds", "1", "--drains", "1", "--jobs", "20"]

    output = _run_python("-m", "benchmarks.compare", *options, ".", ".,BENCH_TABS=2")

    assert re.search(r"^SQLite +\d+ jobs/s +1\.000  \.$", output, re.MULTILINE), output
    assert re.search(r"^SQLite +\d+ jobs/s +\d+\.\d+  \.,BENCH_TABS=2$", output, re.MULTILINE), output


def _run_python(*arguments: str) -> str:
    return _run(*arguments).stdout


def _run(*arguments: str) -> subprocess.CompletedProcess[str]:
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, *arguments], cwd=ROOT, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            stdout, stderr = process.communicate(timeout=110)
        finally:
            process.terminate()  # unlike a kill, this lets the benchmark stop its workers and drop its databases
    assert process.returncode == 0, stderr
    return subprocess.CompletedProcess(process.args, 0, stdout, stderr)
