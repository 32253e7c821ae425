"""Blocking commands, and the redelivery of jobs that were popped but may not have arrived."""
