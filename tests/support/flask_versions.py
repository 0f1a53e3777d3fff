"""Marks for tests that depend on whether a request reuses an active app context, as it does before Flask 3.2."""

import pytest
from flask.ctx import AppContext

HAS_MERGED_CONTEXTS = hasattr(AppContext, "has_request")

needs_merged_contexts = pytest.mark.skipif(
    not HAS_MERGED_CONTEXTS, reason="Before Flask 3.2, request contexts and app contexts are separate classes."
)
needs_shared_context = pytest.mark.skipif(
    HAS_MERGED_CONTEXTS, reason="From Flask 3.2 on, a request does not share an app context that the test holds."
)
