"""The set type."""

from typing import Final

from kvnode.store.types.interface import ValueType

SET: Final = ValueType("set", (), {})
