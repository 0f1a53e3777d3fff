"""The `test-alert` command."""

from __future__ import annotations

from ..config.urls import WEBHOOK_URL
from ..errors import ConfigurationError
from ..supervisor.webhook import post_message
from .group import jobs_cli
from .target import CommandTarget, with_target


@jobs_cli.command("test-alert")
@with_target
def send_test_alert(*, target: CommandTarget, as_json: bool) -> None:
    """Post a test message to JOBS_ALERT_URL."""
    app = target.state.app
    url = target.state.config.alert_url
    if url is None:
        raise ConfigurationError(f"JOBS_ALERT_URL is missing or invalid. Set it to {WEBHOOK_URL}.")
    text = f"Test ({app.name}, {target.name}): Alerts about background jobs will appear here."
    post_message(url, text, quote_refusal=True)
    target.report({"posted": True}, "Posted a test message to JOBS_ALERT_URL.", as_json=as_json)
