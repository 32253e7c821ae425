"""Optimizations that do not affect correctness."""
