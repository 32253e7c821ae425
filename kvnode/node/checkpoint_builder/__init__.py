"""Builds and verifies checkpoints (snapshots) from files alone, in a child process. Start with job.py."""
