from __future__ import annotations

from collections.abc import Callable

import sqlalchemy as sa

from flask_jobs.app_state import BoundConnection
from flask_jobs.operations.health.status import read_findings
from tests.support.apps import InProcessShop


def test_looking_for_findings_asks_a_quiet_store_six_times_at_most(open_shop: Callable[..., InProcessShop]) -> None:
    """An idle host makes less than two statements a second to be seen, and most of them are these."""
    shop, statements = open_shop(), list[str]()
    state = shop.app.extensions["flask_jobs"]
    settings = state.connections.settings(state.config.default)
    with shop.context():
        driver = shop.jobs.driver()
        sa.event.listen(driver.engine, "connect", lambda raw, _: raw.set_trace_callback(statements.append))
        read_findings(BoundConnection(state, settings, driver), ())  # the first look also makes tables
        statements.clear()

        found = read_findings(BoundConnection(state, settings, driver), ()).findings

    assert found == []
    assert 0 < len(statements) <= 6
