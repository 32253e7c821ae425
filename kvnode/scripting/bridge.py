"""Decides whether the optional C bridge can be used, and adds it to a Lua runtime.

The bridge's source is in the folder c. It converts small values for the sandbox, and declines all others.

Python and the bridge exchange objects through a list of two slots, so that C owns no reference that a Lua error could
leak. The first is the callback that runs a command. The second holds that command's reply.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cache
from typing import Any, Final

from lupa import lua51

from kvnode.scripting import interning

REPLY_SLOT: Final = 1

_NEW_THREAD: Final = b"local thread = coroutine.create(function() end) return {thread}, tostring(thread)"
_HAS_DOUBLES: Final = b"return 2^52 + 1 ~= 2^52 and 2^53 + 1 == 2^53"
_SELF_TEST: Final = rb"""
    local bridge = open_bridge(nil, function() end)
    bridge.set_heap_limit(math.huge)
    return bridge.json_encode(bridge.msgpack_unpack("\147\255\202\63\192\0\0\129\161a\195"))
"""


def state(is_enabled: bool) -> str:
    """Return "on", or why scripts run without the bridge: "off", "not_built" or "unsupported"."""
    return _load() if is_enabled else "off"


@cache
def _load() -> str:
    """Safety: The bridge declares Lua's API itself, so it calls only a Lua that is known to match."""
    try:
        from kvnode.scripting import _bridge
    except ImportError:
        return "not_built"
    lua = lua51.LuaRuntime(encoding=None)
    is_expected = interning.is_supported() and lua.execute(_HAS_DOUBLES) is True
    if not is_expected or not _bridge.bind_to(os.fsencode(lua51.__file__)):
        return "unsupported"
    _slots = install(lua, repr)
    return "on" if lua.execute(_SELF_TEST) == b'[-1,1.5,{"a":true}]' else "unsupported"


def install(lua: Any, callback: Callable[[list[bytes]], object]) -> list[Any]:
    """Add the bridge to a new runtime, and return its slots. The state must be "on".

    Safety: The caller must keep the slots for as long as it uses the runtime."""
    from kvnode.scripting import _bridge

    slots = [callback, None]
    _thread, name = lua.execute(_NEW_THREAD)
    _bridge.install(int(name.split()[-1], 16), slots)
    return slots
