"""Drives the store inside the benchmark's own process, without a network or Raft.

leader    executes, commits, rolls back and folds commands as a leader does
memory    measures resident memory, in a new process
requests  generates a request, and the data that it needs, from each command's declared syntax
"""
