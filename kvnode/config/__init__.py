"""A node's configuration. settings.py declares the settings, and config.py loads and validates them."""
