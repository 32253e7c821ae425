"""One request for each command and subcommand in the table, built from its syntax."""

from kvnode.access.targets import keys_by_access
from kvnode.node.commands.table import COMMANDS

SPECS = [leaf for command in COMMANDS for leaf in command.subcommands or (command,)]
ALWAYS_ALLOWED = {"AUTH", "HELLO", "RESET", "QUIT"}


def request_for(spec, key=b"secret"):
    """Return the shortest request with a valid arity. It names `key` wherever a key is required."""
    words = [name.encode() for name in spec.name.split("|")]
    if spec.name.startswith(("EVAL", "FCALL")):
        return [*words, b"return redis.call('GET',KEYS[1])", b"1", key]
    words += [word for argument in spec.arguments for word in _words(argument, key)]
    return words + [b"1"] * (abs(spec.arity) - len(words))


def _words(argument, key):
    if argument.optional:
        return
    yield from (argument.token or "").encode().split()
    if argument.type in ("oneof", "block"):
        for part in argument.arguments[: 1 if argument.type == "oneof" else None]:
            yield from _words(part, key)
    elif argument.type != "pure-token":
        yield key if argument.type == "key" else b"1"


def keys_used(spec, args):
    return [(key, access) for keys, access in keys_by_access(spec, args) for key in keys]


def as_array(request):
    return b"*%d\r\n" % len(request) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in request)


def as_inline(request):
    return b" ".join(b'"%b"' % word for word in request) + b"\r\n"


GUARDED = [spec for spec in SPECS if spec.name not in ALWAYS_ALLOWED]
ALL_KEYS = {"RANGE", "SCAN", "KEYS", "RANDOMKEY", "DBSIZE", "DEBUG|DIGEST", "MONITOR", "FLUSHALL", "FLUSHDB"}
USING_KEYS = [spec for spec in GUARDED if spec.name in ALL_KEYS or b"secret" in request_for(spec)]

USERS = b"""
user default off
user admin on >admin-pw ~* &* +@all
user nothing on >nothing-pw ~* &* -@all
user confined on >confined-pw ~app:* &app:* +@all
"""


def denials(user):
    """Return each request that `user` (None before AUTH) must be denied, with the start of its error."""
    if user is None:
        return [(request_for(spec), "-NOAUTH Authentication required.") for spec in GUARDED]
    if user == "confined":
        error = "-NOPERM this user has no permissions to access one of the keys"
        return [(request_for(spec), error) for spec in USING_KEYS]
    error = "{}NOPERM this user has no permissions to run the '{}' command"
    discarded = "-EXECABORT Transaction discarded because of: "
    return [
        (request_for(spec), error.format(discarded if spec.name == "EXEC" else "-", spec.name.lower()))
        for spec in GUARDED
    ]
