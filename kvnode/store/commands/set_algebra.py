"""Unions, intersections and differences of sets."""
