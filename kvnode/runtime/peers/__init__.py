"""Finds and dials the other members."""
