"""Writes what is lost."""
