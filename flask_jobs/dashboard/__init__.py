"""The web dashboard for monitoring and managing jobs and queues. `Jobs.dashboard` returns the blueprint."""
