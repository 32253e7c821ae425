"""Commands that pop from sorted sets, with their blocking forms."""
