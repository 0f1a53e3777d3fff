"""Shared memory in which a worker records its jobs for its supervisor.

A write needs no system call, and is readable even if the worker is killed at the next instruction. The supervisor can
therefore recover a dead worker's jobs without waiting for their leases to expire.
"""
