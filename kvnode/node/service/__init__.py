"""The request path: scheduling, execution on the leader, forwarding on a follower, group commit and reads."""
