"""Derives the warnings of `kvnode status` and the live page from the members' replies. It performs no I/O."""

from typing import Any

from kvclient.requests import parse_info

__all__ = ["Fields", "parse_info"]

Fields = dict[str, Any]
"""A member's `id`, `address`, `alive` and INFO fields."""
