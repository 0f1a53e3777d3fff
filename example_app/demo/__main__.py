"""The demo: a killed worker, a failed job that is retried, a job that waits for a webhook, and a resumed export."""

from __future__ import annotations

import json
import os
import signal
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from .shopping import Shopper, add_past_orders, charges, invoice_files, invoice_rows, mails
from .stage import DemoFailed, Process, Stage, say

EXPORTED_ORDERS = 2_000


def main() -> int:
    """Run the demo and return its exit code."""
    signal.signal(signal.SIGTERM, _raise_interrupt)
    try:
        with tempfile.TemporaryDirectory(prefix="shop-") as folder, Stage(Path(folder)) as stage:
            code = play(stage)
            if sys.stdout.isatty():
                stay_open(stage)
            return code
    except DemoFailed as error:
        print(f"\nThe demo failed. {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("\nStopped; all demo processes have exited.", file=sys.stderr)
        return 130


def play(stage: Stage) -> int:
    """Run all steps, and return the exit code."""
    shopper = open_shop(stage)
    order(stage, shopper)
    workers = start_workers(stage)
    kill_a_worker(stage, shopper, workers)
    fail(stage, shopper, workers)
    correct_and_retry(stage, shopper)
    pay_by_transfer(stage, shopper, workers)
    export_id = interrupt_export(stage, shopper, workers)
    stage.wait_for(lambda: shopper.is_shipped(3), what="the paid order is shipped")
    code = close(stage, workers)
    return summary(stage, shopper, code, export_id)


def open_shop(stage: Stage) -> Shopper:
    """Start the web server."""
    print_heading(
        "A shop opens", f"The app is example_app; its data and jobs are in one SQLite file in {stage.folder}."
    )
    shop = address_of(stage, stage.start("web", "run", "--port", "0", shown=False))
    dashboard = address_of(stage, stage.start("dashboard", "jobs", "dashboard", shown=False))
    say(f"The shop is open at {shop}")
    say(f"See its jobs at {dashboard}")
    return Shopper(shop)


def address_of(stage: Stage, server: Process) -> str:
    """Wait until a server has printed its address, and return it."""
    stage.wait_for(lambda: server.has_exited or server.found(r"http://\S+"), what="the server answers")
    address = server.found(r"http://[\d.]+:\d+(/\?key=\S+)?")
    if address is None:
        raise DemoFailed("The server did not start:\n" + "\n".join(server.lines))
    return address[0]


def order(stage: Stage, shopper: Shopper) -> None:
    """Place the first order."""
    print_heading(
        "Ada orders tea over HTTP",
        "The route stores the order, and with it a chain of jobs, in one transaction:\nChargeOrder, then SendInvoice, "
        "then ShipOrder, each after the previous one succeeds.",
    )
    placed = shopper.place_order("Ada Holm", "SE", {"tea": 2, "pot": 1})
    print()
    say(f"POST /orders: {json.dumps(placed)}")
    say("Nothing is charged yet. The first job is waiting for a worker, with the rest of the chain behind it:")
    stage.flask("jobs", "list")


def start_workers(stage: Stage) -> Process:
    """Start the workers, and wait until one is writing an invoice."""
    print_heading(
        "The workers start",
        "`flask jobs work` starts and supervises the worker pools. The card is charged first.\nThe printer that "
        "writes the invoice is slow on purpose.",
    )
    slow: dict[str, Any] = {"FLASK_SHOP_PRINT_SECONDS": "3", "FLASK_SHOP_EXPORT_SECONDS": "0.5"}
    workers = stage.start("workers", "jobs", "work", FLASK_JOBS_POOLS__orders__backoff="1", **slow)
    stage.wait_for(
        lambda: workers.has_exited or any(_size(path) for path in (stage.folder / "invoices").glob("*.part")),
        what="half an invoice is written",
    )
    print()
    say(f"Written so far: {', '.join(invoice_files(stage.folder))}, which is half a document. No mail, no parcel.")
    say(f"Charged: {', '.join(charges(stage.folder))}.")
    return workers


def kill_a_worker(stage: Stage, shopper: Shopper, workers: Process) -> None:
    """Kill the worker while it writes the invoice, and wait until another worker has finished the order."""
    print_heading(
        "The worker is killed in the middle of the invoice",
        "Its supervisor notices immediately: the attempt counts, the job is retried, and a fresh worker takes "
        "over.\nSendInvoice is idempotent. ChargeOrder has already succeeded and does not run again.",
    )
    pid = min(workers.children())
    print(f"\n  $ kill -9 {pid}")
    os.kill(pid, signal.SIGKILL)
    stage.wait_for(lambda: workers.has_exited or shopper.is_shipped(1), what="a fresh worker ships the order")
    if workers.has_exited:
        raise DemoFailed("The workers ended.")
    print()
    say(f"Ada's order is {shopper.order(1)['status']}; {invoice_files(stage.folder)[0]} is written and mailed.")


def fail(stage: Stage, shopper: Shopper, workers: Process) -> None:
    """Place an order whose job fails."""
    print_heading(
        "Bo's order fails",
        "He typed DR where he meant DE. The shop has no tax rate for that, and its author forgot to check.\n"
        "ChargeOrder gets three attempts, here one second apart. Then the chain stops, and its `catch`,\n"
        "HoldOrder, puts the order on hold and writes to Bo.",
    )
    print("\n    POST /orders")
    shopper.place_order("Bo Kern", "DR", {"cup": 6})
    log_line = r"orders\.hold .* processed"
    stage.wait_for(lambda: workers.has_exited or workers.found(log_line), what="the order is put on hold")
    if workers.has_exited:
        raise DemoFailed("The workers ended.")
    print()
    say("The job is not lost: failed jobs are kept with their history.")
    stage.flask("jobs", "failed")
    stage.flask("jobs", "explain", failed_jobs(stage)[0]["id"])


def correct_and_retry(stage: Stage, shopper: Shopper) -> None:
    """Correct the data and retry the failed job."""
    print_heading(
        "An employee corrects the country and retries the job",
        "The job sees DE because it reloads the order. The chain continues.",
    )
    print("\n    POST /customers/2 country=DE")
    shopper.correct_country(2, "DE")
    stage.flask("jobs", "retry", failed_jobs(stage)[0]["id"])
    stage.wait_for(lambda: shopper.is_shipped(2), what="the chain of the retried job ends")
    print()
    say(f"Bo's order is {shopper.order(2)['status']}: the chain resumed where it had stopped.")


def pay_by_transfer(stage: Stage, shopper: Shopper, workers: Process) -> None:
    """Place an order whose job waits for a bank transfer, and resume the job with the bank's webhook."""
    print_heading(
        "Dag pays by bank transfer",
        "AwaitTransfer mails him the amount, then waits up to three days without holding a worker. The bank's\n"
        "webhook marks the order as paid and wakes the job. Without it, the job would cancel the order.",
    )
    print("\n    POST /orders")
    shopper.place_order("Dag Lund", "SE", {"tea": 1}, method="transfer")
    log_line = r"job:(\S+)\] billing\.await-transfer"
    stage.wait_for(lambda: workers.found(log_line), what="the job starts to wait")
    logged = workers.found(log_line)
    assert logged is not None
    stage.flask_until("jobs", "explain", logged[1], text="waiting for 'paid' until")  # it wakes briefly for each check
    print("\n    POST /webhooks/bank")
    shopper.report_transfer(3, token=stage.bank_token)
    stage.wait_for(lambda: workers.found(f"{log_line} .* processed"), what="the webhook resumes the job")
    print()
    say(f"Dag's order is {shopper.order(3)['status']}. Its invoice and parcel follow during the next step.")


def interrupt_export(stage: Stage, shopper: Shopper, workers: Process) -> str:
    """Kill the worker during an export, wait until the next one has finished it, and return the export's id."""
    print_heading(
        "The worker is killed in the middle of an export",
        "With last year's orders added, the export takes a while. It commits a cursor after each page, so the next\n"
        "worker resumes instead of starting over.",
    )
    add_past_orders(stage.folder, EXPORTED_ORDERS - 3)
    pools = stage.flask_json("jobs", "workers", "--json")["supervisors"]
    orders = {worker["pid"] for pool in pools if pool["name"] == "orders" for worker in pool["workers"]}
    print("\n    POST /exports")
    job_id = shopper.start_export()
    stage.wait_for(lambda: shopper.export(job_id)["fraction"] >= 0.3, what="the export makes progress")
    say(shopper.export(job_id)["status"])
    pid = min(set(workers.children()) - orders)  # the pool `reports` has started a process for the export
    print(f"\n  $ kill -9 {pid}")
    os.kill(pid, signal.SIGKILL)
    stage.wait_for(lambda: shopper.export(job_id)["url"], what="the next worker finishes the export", timeout=60)
    print()
    say(shopper.export(job_id)["status"])
    stage.flask("jobs", "explain", job_id)
    return job_id


def close(stage: Stage, workers: Process) -> int:
    """Stop the workers with SIGTERM, and return their exit code."""
    print_heading("Closing time", "Only three follow-up emails remain, due in 14 days.")
    stage.flask("jobs", "status")
    print(f"\n  $ kill -TERM {workers.pid}")
    return workers.stop(signal.SIGTERM)


def summary(stage: Stage, shopper: Shopper, worker_code: int, export_id: str) -> int:
    """Check the results against the guarantees, and return the exit code."""
    print_heading("Results", "")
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
        "No job is running or waiting, except the three follow-ups": _sizes(sizes) == (0, 3, 0),
        "The workers shut down gracefully, with exit code 0": worker_code == 0,
    }
    for description, passed in checks.items():
        say(f"{'✓' if passed else '✗'} {description}")
    print()
    say(f"{time.monotonic() - stage.started:.0f} seconds. To try it yourself, in two terminals:\n")
    print("  $ . .venv/bin/activate    # in each terminal")
    print("  $ flask --app example_app jobs serve")
    print("  $ flask --app example_app jobs dashboard")
    return 0 if all(checks.values()) else 1


def stay_open(stage: Stage) -> None:
    """Leave the shop and its dashboard running, with workers, until Ctrl-C."""
    workers = stage.start("workers", "jobs", "work", shown=False)
    print()
    say("The shop and its dashboard stay open at the addresses above. Press Ctrl-C to quit.")
    with suppress(KeyboardInterrupt):
        while not workers.has_exited:
            time.sleep(0.5)


def failed_jobs(stage: Stage) -> list[dict[str, Any]]:
    """The failed jobs, from the JSON output of `flask jobs failed`."""
    found: list[dict[str, Any]] = stage.flask_json("jobs", "failed", "--json")["failed"]
    return found


def print_heading(title: str, text: str) -> None:
    """Print the title and the description of a step."""
    print(f"\n\n{title}\n{'-' * len(title)}", flush=True)
    if text:
        say(" ".join(text.split()), begin="")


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
