"""Renders the reference pages that tests/generate.py derives from the code, except those about commands."""
