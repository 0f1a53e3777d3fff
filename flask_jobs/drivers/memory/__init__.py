"""The memory driver, which keeps jobs in the current process."""
