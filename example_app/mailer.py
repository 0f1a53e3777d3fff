"""Sends mail to a mailbox file or an SMTP server."""

from __future__ import annotations

import mailbox
import smtplib
from email.message import EmailMessage
from pathlib import Path
from urllib.parse import urlsplit

from flask import current_app

from .locking import locked


def send(message: EmailMessage) -> None:
    """Send a message. Repeated messages have the same Message-ID, so that duplicates can be recognized."""
    target = current_app.config["SHOP_MAIL"]
    if target == "mbox":
        _append_to_mailbox(message, mailbox_path())
    else:
        _send_smtp(message, target)


def mailbox_path() -> Path:
    """The path of the current app's mailbox file."""
    return Path(current_app.config["SHOP_FOLDER"]) / "mailbox.mbox"


def _append_to_mailbox(message: EmailMessage, path: Path) -> None:
    with locked(path.with_suffix(".lock")):
        box = mailbox.mbox(path)
        if all(known["Message-ID"] != message["Message-ID"] for known in box):
            box.add(message)
        box.close()


def _send_smtp(message: EmailMessage, target: str) -> None:
    server = urlsplit(target)
    with smtplib.SMTP(server.hostname or "", server.port or 25, timeout=10) as smtp:
        smtp.send_message(message)
