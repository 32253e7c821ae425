"""The threads that open, write and read the log."""
