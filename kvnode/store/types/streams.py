"""The stream type."""

from typing import Final

from kvnode.store.types.interface import ValueType

STREAM: Final = ValueType("stream", (), {})
