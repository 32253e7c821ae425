"""The commands. Each is declared above its handler with `spec.command`, and table.py collects them."""
