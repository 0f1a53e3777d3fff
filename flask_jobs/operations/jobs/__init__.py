"""Finding, explaining and acting on jobs."""
