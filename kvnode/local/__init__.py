"""Runs nodes as child processes, for `kvnode.local_cluster`, the pytest fixtures and `kvnode cluster`."""
