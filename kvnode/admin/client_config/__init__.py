"""Writes the configuration with which a client library uses a running cluster."""
