"""Scheduling, building and verifying checkpoints (snapshots), and fetching them from peers."""
