"""General-purpose utilities that are independent of jobs. Not part of the public API."""
