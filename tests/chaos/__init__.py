"""Chaos tests: inject random faults under a load of short jobs, then independently verify each job's outcome.

See `python -m tests.chaos --help`. `make chaos` runs them for several minutes on each available store.
"""
