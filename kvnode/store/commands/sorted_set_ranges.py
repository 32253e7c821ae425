"""Ranges of sorted sets."""
