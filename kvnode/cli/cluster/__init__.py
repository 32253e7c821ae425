"""The commands that start nodes and manage a running cluster."""
