"""`kvclient import` and `kvclient export`. Start with pieces.py, which defines what flows from a source to a target."""
