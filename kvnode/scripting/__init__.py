"""Runs Lua scripts and functions. The caller supplies what executes commands, so nothing here knows the store.

scripts         the cache of scripts and libraries, and the package's interface
host            the caller's permissions and the server log, which the node supplies
source          checks of a script's source before Lua compiles it
machine         the Lua runtimes and the callbacks that they use
values          conversion of replies between Python and Lua
memory          the runtime's memory accounting
interning       passes many similar strings to Lua in linear time
clock           the clock that limits a script's time
functions       the `bit` and `struct` libraries

sandbox.lua     the environment that scripts see
guard.lua       the time and memory limits
joining.lua     sends the encoders' output through `interning`
registration.lua                        `redis.register_function`
redis.lua, json.lua, msgpack.lua        the `redis`, `cjson` and `cmsgpack` libraries
patterns.lua, limits.lua, arguments.lua interruptible versions of Lua's standard functions
"""
