"""The socket I/O that SCRIPT KILL needs while a script blocks the event loop."""
