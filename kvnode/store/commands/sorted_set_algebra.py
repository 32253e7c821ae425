"""Unions, intersections and differences of sorted sets."""
