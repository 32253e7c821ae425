"""SCRIPT KILL and FUNCTION KILL, which reach the leader while a script blocks its event loop."""
