"""Lets a script in kvnode's Lua execute its commands in Redis."""

from __future__ import annotations

from kvnode.reply import CommandError, Members, Pairs, Reply, Resp3Value, Status


def call_redis(redis, command: list[bytes]) -> Reply:
    """Run a command in Redis for a script, and return errors in the wording that Redis uses inside scripts."""
    if command[0].lower() in (b"eval", b"multi", b"subscribe"):
        return CommandError("ERR This Redis command is not allowed from script")
    reply = _parse(redis.run(*command), 0)[0]
    if isinstance(reply, CommandError):
        if reply.text.startswith("ERR unknown command"):
            return CommandError("ERR Unknown Redis command called from script")
        if reply.text.startswith("ERR wrong number of arguments"):
            return CommandError("ERR Wrong number of args calling Redis command from script")
    return reply


def _parse(data: bytes, start: int) -> tuple[Reply, int]:
    """Return the reply at `start` and its end."""
    end = data.index(b"\r\n", start)
    kind, line = data[start : start + 1], data[start + 1 : end]
    at = end + 2
    if kind == b":":
        return int(line), at
    if kind in b"+-":
        return (Status if kind == b"+" else CommandError)(line.decode("utf-8", "replace")), at
    if kind in b",(#":
        return Resp3Value(data[start:at], int(line == b"t") if kind == b"#" else line), at
    if kind == b"_" or (size := int(line)) < 0:
        return None, at
    if kind in b"$=":
        text, end = data[at : at + size], at + size + 2
        return text if kind == b"$" else Resp3Value(data[start:end], text[4:]), end
    items: list[Reply] = []
    for _ in range(2 * size if kind == b"%" else size):
        item, at = _parse(data, at)
        items.append(item)
    return Pairs(items, is_map=True) if kind == b"%" else Members(items) if kind == b"~" else items, at
