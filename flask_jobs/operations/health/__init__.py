"""Health checks, alerts, status and metrics."""
