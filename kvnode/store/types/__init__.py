"""Value types. Each has one module that implements `interface.ValueType`, and is listed in registry.py."""
