"""Entries: one command each, as it took effect. The log holds them as msgpack arrays, verb first.

    ["SET", key, value]        create or replace
    ["UPD", key, value]        replace; the key exists
    ["DEL", key]               remove; the key exists
    ["APPEND", key, operand]   the value grows by the operand; the key exists
    ["SETRANGE", key, offset, data]         write into the value, zeros before it where it was shorter, or not there
    ["HSET", key, field, value, …]          fields of a hash, which is made where the key does not exist
    ["HDEL", key, field, …]                 these exist; the key goes with the last field
    ["EXPIREAT", key, ms]      when the key, which exists, is to go, in log time. SET forgets it, no other change does
    ["PERSIST", key]           never
    ["RENAME", source, target]              move the value and expiry time of source, which exists, to another key
    ["FLUSHALL"]               remove everything
    ["TX", [effect, …]]        several of the above at once, for one command on several keys; never nested
    ["NOOP"]                   nothing; the first entry of a leader's term
    ["CHECKPOINT"]             nothing, in a record of its own: members make a checkpoint of all up to there
    ["LEVEL", 1]               raise the cluster version to 1, in a record of its own
    ["VERSION", n]             the same for versions from 2 on
    ["SCRIPTLOAD", source]     add a script to those that every member knows; may be part of a TX
    ["SCRIPTFLUSH"]            remove all of those scripts; may be part of a TX

Verbs are text, keys, values and operands binary. An entry is a tuple, where it is made and where it was decoded.
An effect says what happened, not what was asked: `INCR n` is logged as `["SET", "n", "42"]`, and a failed `UPD` not at
all. So replay needs no evaluation, and cannot come out differently when a command's meaning changes.
"""

from __future__ import annotations

from typing import Any

Entry = tuple[Any, ...]
