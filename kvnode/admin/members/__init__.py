"""Adds, removes and replaces the members of a running cluster, and keeps the files of `kvnode init` current."""
