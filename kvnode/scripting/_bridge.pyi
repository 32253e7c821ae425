"""The C module that setup.py builds from the folder c. Only bridge.py uses it."""

from typing import Any

def bind_to(path: bytes, /) -> bool:
    """Use the Lua in a library that is already loaded. Return False unless it is 5.1.5 and exports every function."""

def install(thread: int, slots: list[Any], /) -> None:
    """Define the global `open_bridge` in a runtime, given the address of one of its idle coroutines.

    Safety: `slots` must stay alive and keep its length for as long as the runtime runs any code."""
