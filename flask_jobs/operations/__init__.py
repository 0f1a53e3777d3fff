"""Queries and actions for operators, shared by the CLI, the dashboard and the supervisor."""
