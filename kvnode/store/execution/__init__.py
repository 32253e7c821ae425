"""How commands are declared, how they parse their arguments, and how they block or run in slices."""
