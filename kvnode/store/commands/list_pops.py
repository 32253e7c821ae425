"""Commands that pop from lists, with their blocking forms."""
