"""Tells the node how much memory its machine or container has. That can change while it runs."""

from __future__ import annotations

import time
from typing import Final

from kvnode.config.memory import machine_memory

FRESH_S: Final = 10.0
"""A measurement reads several files of the kernel, which is too slow for each INFO."""


class MachineMemory:
    def __init__(self) -> None:
        self._bytes, self._measured_s = machine_memory(), time.monotonic()

    def read(self) -> int:
        if (now_s := time.monotonic()) >= self._measured_s + FRESH_S:
            self._bytes, self._measured_s = machine_memory(), now_s
        return self._bytes
