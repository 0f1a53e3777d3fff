"""The example shop end to end, with `flask jobs` commands, killed workers and concurrent start-up."""

from __future__ import annotations

import datetime as dt
import json
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from example_app.extensions import db
from example_app.models import Customer, Order
from tests.examples.system.shop import ExampleShop, kill
from tests.support.processes import wait_until


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[ExampleShop]:
    shop = ExampleShop(tmp_path)
    yield shop
    shop.close()


@pytest.fixture
def started() -> Iterator[list[subprocess.Popen[str]]]:
    """Processes in this list are killed after the test, even if it fails."""
    processes: list[subprocess.Popen[str]] = []
    yield processes
    for process in processes:
        kill(process)


def test_worker_loads_the_current_state_of_the_order(shop: ExampleShop) -> None:
    shop.order()
    with shop.app.app_context():
        db.session.query(Customer).update({"name": "Ada Holm-Berg"})
        db.session.commit()

    shop.flask("jobs", "work", "--pool", "orders", "--stop-when-empty")

    assert "Ada Holm-Berg" in (shop.folder / "invoices" / "INV-00001.html").read_text(encoding="utf-8")


@pytest.mark.parametrize(("done", "folder", "remaining"), [(0, "invoices", 2), (2, "labels", 1)])
def test_order_completes_once_after_its_worker_is_killed(
    shop: ExampleShop, started: list[subprocess.Popen[str]], done: int, folder: str, remaining: int
) -> None:
    shop.order()
    if done:
        shop.flask("jobs", "work", "--pool", "orders", "--max-jobs", str(done))
    killed = shop.start("jobs", "work", "--pool", "orders", "--in-process", FLASK_SHOP_PRINT_SECONDS="300")
    started.append(killed)
    wait_until(lambda: any(p.stat().st_size for p in (shop.folder / folder).glob("*.part")), what="half a document")
    kill(killed)
    assert [name for name in shop.documents(folder) if not name.endswith(".part")] == []

    shop.flask("jobs", "work", "--pool", "orders", "--max-jobs", str(remaining))

    assert shop.orders()[0]["status"] == "shipped"
    assert json.loads(shop.flask("jobs", "list", "--queue", "default", "--json"))["jobs"] == []
    assert shop.charges() == ["order-1"]
    assert shop.documents() == ["INV-00001.html"]
    assert shop.recipients() == ["ada@mail.example"]
    assert shop.documents("labels") == ["order-00001.txt"]


def test_failed_job_is_explained_and_its_retry_completes_the_order(shop: ExampleShop) -> None:
    shop.order(country="DR")
    shop.flask("jobs", "work", "--pool", "orders", "--stop-when-empty", "--backoff", "0")
    (failed,) = json.loads(shop.flask("jobs", "failed", "--json"))["failed"]
    assert shop.orders()[0]["status"] == "on hold"

    explanation = shop.flask("jobs", "explain", failed["id"])
    shop.app.test_client().post("/customers/1", data={"country": "DE"})
    shop.flask("jobs", "retry", failed["id"])
    shop.flask("jobs", "work", "--pool", "orders", "--stop-when-empty")

    assert "no tax rate for the country 'DR'" in explanation
    assert json.loads(shop.flask("jobs", "failed", "--json"))["failed"] == []
    assert shop.documents() == ["INV-00001.html"]
    assert shop.charges() == ["order-1"]
    assert shop.orders()[0]["status"] == "shipped"


def test_labels_print_one_at_a_time_and_explain_names_the_lock_holder(
    shop: ExampleShop, started: list[subprocess.Popen[str]]
) -> None:
    shop.order()
    shop.order()
    shop.flask("jobs", "work", "--pool", "orders", "--max-jobs", "4")  # both are charged and invoiced
    first, second = json.loads(shop.flask("jobs", "list", "--queue", "default", "--json"))["jobs"]
    printing = shop.start("jobs", "work", "--pool", "orders", "--in-process", FLASK_SHOP_PRINT_SECONDS="300")
    started.append(printing)
    wait_until(lambda: any(p.stat().st_size for p in (shop.folder / "labels").glob("*.part")), what="half a label")

    shop.flask("jobs", "work", "--pool", "orders", "--max-jobs", "1")

    explanation = shop.flask("jobs", "explain", second["id"])
    assert "label-printer" in explanation
    assert first["id"] in explanation
    kill(printing)
    started.append(shop.start("jobs", "work", "--pool", "orders", "--in-process"))
    wait_until(lambda: shop.documents("labels") == ["order-00001.txt", "order-00002.txt"], what="both labels")


def test_report_requested_twice_is_written_once(shop: ExampleShop) -> None:
    client = shop.app.test_client()
    client.post("/reports")
    page = client.post("/reports", follow_redirects=True).text
    (waiting,) = json.loads(shop.flask("jobs", "list", "--json"))["jobs"]

    shop.flask("jobs", "work", "--queue", "low", "--stop-when-empty")
    again = client.post("/reports", follow_redirects=True).text

    assert f"The report is already on its way (job {waiting['id']})." in page
    assert len(shop.documents("reports")) == 1
    assert "A worker will write the report" in again


def test_statement_batch_tolerates_a_rejected_recipient_and_shows_progress(shop: ExampleShop) -> None:
    shop.order(name="Ada Holm", email="ada@mail.example")
    shop.order(name="Bo Kern", email="full@mail.example")
    with shop.app.app_context():
        db.session.query(Order).update({"placed_at": dt.datetime(2030, 5, 31)})
        db.session.commit()
    shop.flask("jobs", "clear", "--queue", "default", "--force")
    with SmtpSink(rejected="full@mail.example") as sink:
        shop.settings["FLASK_SHOP_MAIL"] = f"smtp://127.0.0.1:{sink.port}"

        shop.flask("shop", "send-statements", "2030-05")
        (batch,) = json.loads(shop.flask("jobs", "batches", "--json"))["batches"]
        shop.flask("jobs", "work", "--queue", "low", "--backoff", "0", "--stop-when-empty")

        page = shop.app.test_client().get(f"/statements/{batch['id']}")
    assert "2 of 2" in page.text
    assert "the office has the report" in page.text
    assert len(sink.mails) == 2
    assert "To: ada@mail.example" in sink.mails[0]
    assert "1 of 2 statements were sent, 1 could not be sent" in sink.mails[1]


def test_job_for_a_deleted_order_fails_without_retries(shop: ExampleShop) -> None:
    shop.order()
    with shop.app.app_context():
        db.session.delete(db.session.get(Order, 1))
        db.session.commit()

    shop.flask("jobs", "work", "--pool", "orders", "--once")

    (failed,) = json.loads(shop.flask("jobs", "failed", "--json"))["failed"]
    assert failed["attempts"] == 1
    assert failed["error"]["type"].endswith("ModelNotFound")


def test_mail_is_sent_over_smtp_when_configured(shop: ExampleShop) -> None:
    with SmtpSink() as sink:
        shop.settings["FLASK_SHOP_MAIL"] = f"smtp://127.0.0.1:{sink.port}"
        shop.order()

        shop.flask("jobs", "work", "--pool", "orders", "--stop-when-empty")

        (mail,) = sink.mails
    assert "To: ada@mail.example" in mail
    assert "INV-00001.html" in mail


def test_workers_can_start_concurrently_in_an_empty_folder(tmp_path: Path) -> None:
    (tmp_path / "first").mkdir()
    shop = ExampleShop(tmp_path / "first")  # only used to start processes
    shop.folder = tmp_path / "second"
    processes = [shop.start("jobs", "work", "--pool", "orders", "--in-process", "--stop-when-empty") for _ in range(3)]

    errors = [process.communicate(timeout=60)[1] for process in processes]

    assert [process.returncode for process in processes] == [0] * 3, errors
    shop.close()


class SmtpSink:
    """An SMTP server that records all mail, and rejects one recipient."""

    def __init__(self, rejected: str = "nobody") -> None:
        self.mails: list[str] = []
        mails = self.mails

        class Session(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                self.reply("220 sink")
                while line := self.rfile.readline().decode().strip():
                    match line.split()[0].upper():
                        case "DATA":
                            self.reply("354 go on")
                            mails.append(self.data())
                            self.reply("250 kept")
                        case "QUIT":
                            self.reply("221 bye")
                            return
                        case "RCPT" if rejected in line:
                            self.reply("552 the mailbox is full")
                        case _:
                            self.reply("250 fine")

            def reply(self, line: str) -> None:
                self.wfile.write(f"{line}\r\n".encode())

            def data(self) -> str:
                lines: list[str] = []
                while (line := self.rfile.readline().decode().rstrip("\r\n")) != ".":
                    lines.append(line)
                return "\n".join(lines)

        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Session)
        self.port = self._server.server_address[1]

    def __enter__(self) -> SmtpSink:
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05})
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()
