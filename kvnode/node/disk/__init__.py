"""The disk operations that a node requests, and its reaction to their results."""
