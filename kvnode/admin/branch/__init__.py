"""Builds a *branch*: a single node of its own, with the data that a cluster had at one moment.

1. folder.py checks and creates the branch's folder.
2. snapshot.py finds the moment in a source, or in the log of the running cluster.
3. build.py writes the node's files, with the changes to the data that rewriting.py makes.

Nothing here starts a process. kvnode/local/branch.py runs the node, and inside.py limits the tools that run against it.
"""
