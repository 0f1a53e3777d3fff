"""The retry that `current_job.sleep()` implies: a step that raised just before a sleep runs again when the job wakes.

This package is frozen. It exists because released programs rely on it, and it has to guess whether a job's own next
try is that same retry. Do not refine the guess: `current_job.wait()` needs none.

In a job that has never called `sleep`, nothing here has an effect.
"""

from .retry import ImpliedRetry

__all__ = ["ImpliedRetry"]
