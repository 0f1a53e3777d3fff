"""Periodic jobs: the scheduler, and the stored state of each schedule."""
