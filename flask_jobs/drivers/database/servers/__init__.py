"""Server-specific code."""
