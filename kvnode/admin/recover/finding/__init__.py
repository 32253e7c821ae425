"""Finds the mistake."""
