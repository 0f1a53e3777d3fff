"""The worker: fetches jobs, runs them, and reports their outcomes."""
