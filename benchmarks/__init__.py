"""Benchmarks of the library: `python -m benchmarks.shop`."""
