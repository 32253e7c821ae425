"""The command `inspect-log`, with its filters and views."""
