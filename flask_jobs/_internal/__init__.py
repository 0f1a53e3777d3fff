"""Utilities that know nothing about jobs. Not part of the public API."""
