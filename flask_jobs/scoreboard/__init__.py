"""Shared memory in which a worker records its jobs for its supervisor."""
