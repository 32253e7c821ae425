"""Reads the objects of an archive."""
