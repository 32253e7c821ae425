"""Runs Lua scripts for EVAL. The caller supplies the function that executes commands, so nothing here knows the store.

scripts         the cache of scripts by SHA1, and the package's interface
source          checks of a script's source before Lua compiles it
machine         the Lua runtime and the callbacks that it uses
values          conversion of replies between Python and Lua
memory          the runtime's memory accounting
clock           the clock that limits a script's time
functions       the `bit` and `struct` libraries

sandbox.lua     the environment that scripts see
guard.lua       the time and memory limits
redis.lua, json.lua, msgpack.lua        the `redis`, `cjson` and `cmsgpack` libraries
patterns.lua, limits.lua, arguments.lua interruptible versions of Lua's standard functions
"""
