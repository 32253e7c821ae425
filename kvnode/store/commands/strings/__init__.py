"""Commands on strings and bitmaps."""
