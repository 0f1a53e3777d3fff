"""The demo: a killed worker, a failed job that is retried, a job that waits for a webhook, and a resumed export."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import textwrap
import time
from pathlib import Path
from typing import Any, NoReturn

from .shopping import Shopper, add_past_orders, charges, invoice_files, invoice_rows, mails
from .stage import DemoFailed, Process, Stage

EXPORTED_ORDERS = 2_000

WIDTH = 80
"""The width of the output, in columns."""


def main() -> int:
    """Run the demo and return its exit code."""
    signal.signal(signal.SIGTERM, _raise_interrupt)
    try:
        with tempfile.TemporaryDirectory(prefix="shop-") as folder, Stage(Path(folder)) as stage:
            return play(stage)
    except DemoFailed as error:
        print(f"\nThe demo failed. {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("\nStopped; all demo processes have exited.", file=sys.stderr)
        return 130


def play(stage: Stage) -> int:
    """Run all steps, and return the exit code."""
    shopper = open_shop(stage)
    order(shopper)
    workers = start_workers(stage)
    interrupt_invoice(stage, shopper, workers)
    fail_and_retry(stage, shopper, workers)
    pay_by_transfer(stage, shopper, workers)
    export_id = interrupt_export(stage, shopper, workers)
    workers.wait_for(lambda: shopper.is_shipped(3), what="the paid order is shipped")
    worker_code = workers.stop(signal.SIGTERM)
    code = summary(stage, shopper, worker_code, export_id)
    print_serve_command()
    return code


def open_shop(stage: Stage) -> Shopper:
    """Start the web server and the dashboard."""
    say("This demo runs a shop, example_app, with its data and jobs in one SQLite file.")
    shop = stage.start("run", "--port", "0")
    dashboard = stage.start("jobs", "dashboard")
    say(f"Watch its jobs at {address_of(dashboard)}")
    return Shopper(address_of(shop))


def address_of(server: Process) -> str:
    """Wait until a server has printed its address, and return it."""
    return server.wait_for_output(r"http://[\d.]+:\d+(/\?key=\S+)?", what="the server starts")[0]


def order(shopper: Shopper) -> None:
    """Place the first order."""
    print_heading("1. Ada orders tea")
    say("One transaction stores her order and a chain of jobs: charge, invoice, ship.")
    placed = shopper.place_order("Ada Holm", "SE", {"tea": 2, "pot": 1})
    show("POST /orders", f"Order {placed['id']} is {placed['status']}.")


def start_workers(stage: Stage) -> Process:
    """Start the workers, and wait until one is writing an invoice."""
    show("$ flask jobs work")
    slow = {"FLASK_SHOP_PRINT_SECONDS": "3", "FLASK_SHOP_EXPORT_SECONDS": "0.5"}  # leaves time to kill a worker
    workers = stage.start("jobs", "work", FLASK_JOBS_POOLS__orders__backoff="1", **slow)
    workers.wait_for(
        lambda: any(_size(path) for path in (stage.folder / "invoices").glob("*.part")),
        what="half an invoice is written",
    )
    show_result(f"Charged: {', '.join(charges(stage.folder))}. Being written: {invoice_files(stage.folder)[0]}.")
    return workers


def interrupt_invoice(stage: Stage, shopper: Shopper, workers: Process) -> None:
    """Kill the worker while it writes the invoice, and wait until another worker has shipped the order."""
    print_heading("2. The worker is killed in the middle of her invoice")
    say("A new worker retries the invoice. The charge succeeded, so it is not repeated.")
    kill_worker(workers, min(workers.children()))
    retried = workers.wait_for_output(r"billing\.send-invoice .* succeeded in \S+ s", what="the invoice is retried")
    show_result(retried[0])
    workers.wait_for(lambda: shopper.is_shipped(1), what="the new worker ships the order")
    show_result(f"Order 1 is {shopper.order(1)['status']}, with {invoice_files(stage.folder)[0]}.")


def fail_and_retry(stage: Stage, shopper: Shopper, workers: Process) -> None:
    """Place an order whose job fails, then correct the data and retry the job."""
    print_heading("3. Bo mistypes his country, and his charge fails")
    say("The chain stops and puts his order on hold. The failed job is kept.")
    shopper.place_order("Bo Kern", "DR", {"cup": 6})
    workers.wait_for_output(r"orders\.hold .* succeeded", what="the order is put on hold")
    job_id = failed_jobs(stage)[0]["id"]
    explain(stage, workers, job_id=job_id, expected="Failed permanently")

    say("An employee corrects DR to DE and retries the job. The chain continues.")
    shopper.correct_country(2, "DE")
    show(f"$ flask jobs retry {job_id}", stage.flask("jobs", "retry", job_id)[-1])
    workers.wait_for(lambda: shopper.is_shipped(2), what="the chain of the retried job ends")
    show_result(f"Order 2 is {shopper.order(2)['status']}.")


def pay_by_transfer(stage: Stage, shopper: Shopper, workers: Process) -> None:
    """Place an order whose job waits for a bank transfer, and resume the job with the bank's webhook."""
    print_heading("4. Dag pays by bank transfer")
    say("A job mails him the amount and waits up to three days, holding no worker.")
    shopper.place_order("Dag Lund", "SE", {"tea": 1}, method="transfer")
    log_line = r"job:(\S+)\] billing\.await-transfer"
    job_id = workers.wait_for_output(log_line, what="the job starts to wait")[1]
    explain(stage, workers, job_id=job_id, expected="It is waiting for 'paid' until")

    say("The bank's webhook records the payment and wakes the job.")
    shopper.report_transfer(3, token=stage.bank_token)
    resumed = workers.wait_for_output(r"billing\.await-transfer .* succeeded in \S+ s", what="the job resumes")
    show("POST /webhooks/bank", resumed[0], f"Order 3 is {shopper.order(3)['status']}.")


def interrupt_export(stage: Stage, shopper: Shopper, workers: Process) -> str:
    """Kill the worker during an export, wait until the next one has finished it, and return the export's id."""
    print_heading("5. A worker is killed in the middle of an export")
    say("The job saves a cursor after each page, so the next worker resumes from there.")
    add_past_orders(stage.folder, EXPORTED_ORDERS - 3)
    pools = stage.flask_json("jobs", "workers", "--json")["supervisors"]
    orders = {worker["pid"] for pool in pools if pool["name"] == "orders" for worker in pool["workers"]}
    job_id = shopper.start_export()
    workers.wait_for(lambda: shopper.export(job_id)["fraction"] >= 0.3, what="the export makes progress")
    show("POST /exports", shopper.export(job_id)["status"])
    kill_worker(workers, min(set(workers.children()) - orders))  # the pool `reports` started it for the export
    workers.wait_for(lambda: shopper.export(job_id)["url"], what="the next worker finishes the export", timeout=60)
    show_result(shopper.export(job_id)["status"])
    return job_id


def summary(stage: Stage, shopper: Shopper, worker_code: int, export_id: str) -> int:
    """Check the results against the guarantees, and return the exit code."""
    print_heading(f"Results after {time.monotonic() - stage.started:.0f} seconds")
    documents = invoice_files(stage.folder)
    customers = ["ada@mail.example", "bo@mail.example", "dag@mail.example"]
    numbers = [1, 2, 3]
    sizes = stage.flask_json("jobs", "status", "--json")
    checks = {
        "One charge for each card payment, no double charges": charges(stage.folder) == ["order-1", "order-2"],
        "One invoice in the database for each order": invoice_rows(stage.folder) == numbers,
        "One document for each order, nothing half-written": documents == [f"INV-{n:05d}.html" for n in numbers],
        "All documents are complete": all(_is_complete(stage.folder / "invoices" / name) for name in documents),
        "One invoice mail for each order, none twice": mails(stage.folder, "invoice") == customers,
        "Bo was told once that his order is on hold": mails(stage.folder, "hold") == ["bo@mail.example"],
        "Dag was asked once for his transfer": mails(stage.folder, "transfer") == ["dag@mail.example"],
        "The webhook recorded his payment": shopper.order(3)["payment"] == "TRF-00003",
        "All orders are shipped": all(shopper.order(number)["status"] == "shipped" for number in numbers),
        "The export resumed instead of starting over": "resumed" in shopper.export(export_id)["status"],
        "It lists each order exactly once": shopper.exported_orders(export_id) == [*range(1, EXPORTED_ORDERS + 1)],
        "No failed job is left": failed_jobs(stage) == [],
        "The only jobs left are three delayed follow-up mails": _sizes(sizes) == (0, 3, 0),
        "The workers shut down gracefully, with exit code 0": worker_code == 0,
    }
    for description, passed in checks.items():
        say(f"{'✓' if passed else '✗'} {description}")
    return 0 if all(checks.values()) else 1


def print_serve_command() -> None:
    """Print the command that runs the shop, its workers and, because of `--debug`, its dashboard."""
    print_heading("Try it yourself")
    say("This keeps a shop of your own running, with its workers, until Ctrl-C.")
    say("Order at http://127.0.0.1:5000/orders/new; the dashboard is at /ops.")
    print()
    show(".venv/bin/flask --app example_app --debug jobs serve")


def kill_worker(workers: Process, pid: int) -> None:
    """Kill a worker process, and show what its supervisor logs."""
    os.kill(pid, signal.SIGKILL)
    logged = workers.wait_for_output(rf"Worker \d+ \(pid {pid}\) was [^;]+", what="the supervisor reports the kill")
    show(f"$ kill -9 {pid}", logged[0])


def explain(stage: Stage, workers: Process, *, job_id: str, expected: str) -> None:
    """Show the first line of `flask jobs explain`, once it contains the expected text."""
    line = ""

    def is_expected() -> bool:
        nonlocal line
        line = stage.flask("jobs", "explain", job_id)[0]
        return expected in line

    # A waiting job runs briefly each time that it checks its condition.
    workers.wait_for(is_expected, what=f"`flask jobs explain` says {expected!r}")
    show(f"$ flask jobs explain {job_id} | head -1", line)


def failed_jobs(stage: Stage) -> list[dict[str, Any]]:
    """The failed jobs, from the JSON output of `flask jobs failed`."""
    found: list[dict[str, Any]] = stage.flask_json("jobs", "failed", "--json")["failed"]
    return found


def print_heading(title: str) -> None:
    """Print the title of a step."""
    print(f"\n{title}\n{'-' * len(title)}", flush=True)


def show(action: str, *results: str) -> None:
    """Print a command or a request, and its results."""
    say(action, indent=2)
    for result in results:
        show_result(result)


def show_result(text: str) -> None:
    """Print a result of the last command or request."""
    say(text, indent=4)


def say(text: str, *, indent: int = 0) -> None:
    """Print text, wrapped to the width of the output."""
    wrapped = textwrap.fill(text, WIDTH - indent, break_long_words=False, break_on_hyphens=False)
    print(textwrap.indent(wrapped, " " * indent), flush=True)


def _sizes(status: Any) -> tuple[int, int, int]:
    queues = status["queues"]
    ready, delayed, running = (sum(queue[key] for queue in queues) for key in ("ready", "delayed", "running"))
    return ready, delayed, running


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _is_complete(path: Path) -> bool:
    return path.read_text(encoding="utf-8").rstrip().endswith("</html>")


def _raise_interrupt(signum: int, frame: object) -> NoReturn:
    raise KeyboardInterrupt


if __name__ == "__main__":
    if hasattr(sys.stdout, "reconfigure"):
        sys.stdout.reconfigure(errors="replace")  # for terminals that cannot show some of the characters
    sys.exit(main())
