"""The list type."""

from typing import Final

from kvnode.store.types.interface import ValueType

LIST: Final = ValueType("list", (), {})
