"""The pytest plugin that provides the `jobs_fake` fixture.

pytest imports this module in every project where the library is installed, so it imports only pytest until the fixture
is used.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from .testing.fake import FakeQueue


@pytest.fixture
def jobs_fake(request: pytest.FixtureRequest) -> Iterator[FakeQueue]:
    """Record the app's jobs instead of storing them. Uses the test suite's `app` fixture."""
    from .app_state import EXTENSION
    from .testing.fake import FakeQueue

    app = request.getfixturevalue("app")
    state = app.extensions.get(EXTENSION)
    if state is None:
        pytest.fail(f"The app {app.name!r} has no Jobs: call jobs.init_app(app) in its factory.", pytrace=False)
    with FakeQueue.installed(state) as queue:
        yield queue
