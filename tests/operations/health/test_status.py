from __future__ import annotations

from collections.abc import Callable

import sqlalchemy as sa

from flask_jobs.app_state import BoundConnection
from flask_jobs.operations.health.status import read_findings
from tests.support.apps import InProcessShop


def test_reading_findings_from_an_idle_store_takes_at_most_six_statements(
    open_shop: Callable[..., InProcessShop],
) -> None:
    """Monitoring an idle host costs fewer than two statements per second, and these are most of them."""
    shop, statements = open_shop(), list[str]()
    state = shop.app.extensions["flask_jobs"]
    settings = state.connections.settings(state.config.default)
    with shop.context():
        driver = shop.jobs.driver()
        sa.event.listen(driver.engine, "connect", lambda raw, _: raw.set_trace_callback(statements.append))
        read_findings(BoundConnection(state, settings, driver), ())  # the first call also creates tables
        statements.clear()

        found = read_findings(BoundConnection(state, settings, driver), ()).findings

    assert found == []
    assert 0 < len(statements) <= 6
