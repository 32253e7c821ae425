"""The node, which connects Raft, the log, the keyspace and the protocols. It runs in turns and does no I/O."""
