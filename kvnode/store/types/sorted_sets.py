"""The zset type."""

from typing import Final

from kvnode.store.types.interface import ValueType

SORTED_SET: Final = ValueType("zset", (), {})
