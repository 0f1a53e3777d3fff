"""The path of a job from `jobs.dispatch` to the driver."""
