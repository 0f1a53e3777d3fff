"""Follows the app's SQLAlchemy sessions, for dispatching and for running jobs."""
