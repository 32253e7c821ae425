"""EVAL, EVALSHA and the replicated forms of the SCRIPT subcommands.

A script is one command, and its effects are one log entry, so other members never run it. If a script fails, its
earlier writes stay, as in Redis. If it exceeds a limit that Redis does not have, they are rolled back, and so is the
transaction that contains it.

EVALSHA looks for the source in three places: the scripts that the connection has used, the replicated scripts of
SCRIPT LOAD, and the node's cache of compiled scripts.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

from kvnode import versions
from kvnode.reply import OK, CommandAborted, CommandError, Reply
from kvnode.store.evaluation import Evaluation
from kvnode.store.execution.arguments import parse_int64
from kvnode.store.execution.slicing import finish
from kvnode.store.execution.spec import command, is_common_reply
from kvnode.store.libraries import Library
from kvnode.store.memory_limit import OOM
from kvnode.store.script_sources import RecentScripts, sha_of
from kvnode.store.table import Table
from kvnode.store.view import View

NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."
SHA_BYTES: Final = 40
LOADED_SCRIPTS_MAX: Final = 10_000
LOADED_BYTES_MAX: Final = 16 * 1024 * 1024
NO_WRITES: Final = b"no-writes"
ALLOW_OOM: Final = b"allow-oom"
BY_SOURCE: Final = (b"EVAL", b"EVAL_RO")
BY_SHA: Final = (b"EVALSHA", b"EVALSHA_RO")

LOAD: Final = b"\0SCRIPTLOAD"
FLUSH: Final = b"\0SCRIPTFLUSH"
EXISTS: Final = b"\0SCRIPTEXISTS"
"""From cluster version 2 on, the client's node turns SCRIPT subcommands into these internal commands."""
INTERNAL_COMMANDS: Final[tuple[bytes, ...]] = (LOAD, FLUSH, EXISTS)


@command(
    "EVAL script numkeys:int [key [key ...]] [arg [arg ...]]",
    "write runs_script",
    "Run a Lua script atomically",
    complexity="Depends on the script",
)
@command(
    "EVALSHA sha1 numkeys:int [key [key ...]] [arg [arg ...]]",
    "write runs_script",
    "Run a loaded or cached script, given its SHA1",
    complexity="Depends on the script",
)
@command(
    "EVALSHA_RO sha1 numkeys:int [key [key ...]] [arg [arg ...]]",
    "write runs_script retryable (RO access)",
    "Run a loaded or cached script that is not allowed to write",
    complexity="Depends on the script",
)
@command(
    "EVAL_RO script numkeys:int [key [key ...]] [arg [arg ...]]",
    "write runs_script retryable (RO access)",
    "Run a Lua script that is not allowed to write",
    complexity="Depends on the script",
)
def eval_(store: Evaluation, args: list[bytes]) -> Reply:
    """Run EVAL, EVAL_RO, EVALSHA or EVALSHA_RO."""
    name = args[0].upper()
    is_by_sha = name.startswith(b"EVALSHA")
    if is_by_sha and len(args[1]) != SHA_BYTES:
        raise CommandError(NO_SCRIPT)
    count = key_count(args)
    scripts = store.host.scripts
    sha = _compile_by_sha(store, args[1]) if is_by_sha else remember(store, store.caller_scripts, args[1])
    may_write = not name.endswith(b"_RO") and NO_WRITES not in scripts.flags_of(sha)
    if store.memory_limit.bytes_max:
        check_memory(store, scripts.flags_of(sha), has_shebang=scripts.source_of(sha).startswith(b"#!"))
    return run_script(store, sha, None, args, count, may_write)


def run_script(
    store: Evaluation, name: bytes, library: Library | None, args: list[bytes], count: int, may_write: bool
) -> Reply:
    """Run the script whose SHA1 is `name`, or a library's function. `args` is the request, which has `count` keys."""
    scripts = store.host.scripts
    scripts.set_cluster_version(store.keyspace.version)

    def call(command: list[bytes]) -> Reply:
        found: Any = store.run(store, command, True, may_write)
        if not is_common_reply(found) and isinstance(found, Generator):
            return finish(found, scripts.check_time)
        return found  # type: ignore[no-any-return]

    reply: Reply
    savepoint, selected = store.savepoint(), store.keyspace.number
    try:
        keys, values = args[3 : 3 + count], args[3 + count :]
        if library is None:
            reply = scripts.run(name, keys, values, call)
        else:
            store.function_calls += 1
            reply = scripts.run_function(library.name, library.source, name, keys, values, call)
    except CommandAborted:
        store.roll_back_to(savepoint)
        raise
    except CommandError as error:
        reply = error
    finally:
        store.keyspace.select(selected)  # Safety: A script's SELECT must not affect the commands that follow it.
        store.script_seconds += scripts.clock.take_used()
    return reply


def check_memory(store: Evaluation, flags: frozenset[bytes], *, has_shebang: bool) -> None:
    """As in Redis, a script with a shebang is refused before it starts, and any other at its first write."""
    limit = store.memory_limit
    limit.refuses_script = limit.was_exceeded and ALLOW_OOM not in flags
    limit.refuses_pushes = limit.refuses_pushes and ALLOW_OOM not in flags
    if limit.refuses_script and NO_WRITES not in flags and has_shebang:
        raise limit.refusal(CommandError(OOM))


def key_count(args: list[bytes]) -> int:
    count = parse_int64(args[2])
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if count > len(args) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    return count


def _compile_by_sha(store: Evaluation, sha: bytes) -> bytes:
    source = find_source(store, store.caller_scripts, sha)
    if source is None:
        source = store.loaded_scripts().get(sha)
    if source is not None:
        known: bytes = store.host.scripts.load(source)
        return known
    if sha == sha.lower():
        raise CommandError(NO_SCRIPT)
    return _compile_by_sha(store, sha.lower())


def remember(store: Evaluation, used: RecentScripts, source: bytes) -> bytes:
    """Compile a script, keep it for a connection and return its SHA1. Raises CommandError if it does not compile."""
    sha: bytes = store.host.scripts.load(source)
    used.add(sha, store.host.scripts.source_of(sha))  # Connections share the cache's copy of the source.
    return sha


def is_eval(command: list[bytes]) -> bool:
    return len(command) > 2 and command[0].upper() in BY_SOURCE


def sha_in(command: list[bytes]) -> bytes:
    """Return the SHA1 that an EVALSHA names, or b"" for any other command."""
    is_by_sha = len(command) > 2 and len(command[1]) == SHA_BYTES and command[0].upper() in BY_SHA
    return command[1].lower() if is_by_sha else b""


def find_source(store: Evaluation, used: RecentScripts, sha: bytes) -> bytes | None:
    """Return a source that the connection or this node's cache has, and keep it for the connection.

    Replicated scripts are left to `loaded_scripts`, which orders the lookup with SCRIPT FLUSH."""
    source = used.get(sha)
    if source is None and store.keyspace.scripts.get(sha) is None:
        source = store.host.scripts.source_of(sha)
        if source is not None:
            used.add(sha, source)
    return source


def as_eval(command: list[bytes], source: bytes) -> list[bytes]:
    """Return the EVAL that is equivalent to an EVALSHA."""
    return [command[0].upper().replace(b"SHA", b""), source, *command[2:]]


def source_bytes(loaded: Table) -> int:
    return loaded.size - SHA_BYTES * loaded.count


def _require_shared_scripts(store: Evaluation) -> None:
    if store.keyspace.version < versions.SHARED_SCRIPTS:
        raise CommandError(f"ERR replicated scripts need cluster version {versions.SHARED_SCRIPTS}")


@command("SCRIPT|LOAD script", "write", "Replicate a script", internal_name=LOAD)
def _load(store: Evaluation, args: list[bytes]) -> Reply:
    _require_shared_scripts(store)
    loaded, sha = store.loaded_scripts(), sha_of(args[1])
    if loaded.get(sha) is None:
        if loaded.count >= LOADED_SCRIPTS_MAX or source_bytes(loaded) + len(args[1]) > LOADED_BYTES_MAX:
            raise CommandAborted(
                f"ERR too many loaded scripts (the limit is {LOADED_SCRIPTS_MAX} scripts or {LOADED_BYTES_MAX} bytes); "
                "remove them with SCRIPT FLUSH, or use EVAL"
            )
        store.host.scripts.load(args[1])
        store.apply(("SCRIPTLOAD", args[1]))
    return sha


@command("SCRIPT|FLUSH", "write", "Remove the replicated scripts", internal_name=FLUSH)
def _flush(store: Evaluation, args: list[bytes]) -> Reply:
    """Other connections keep the scripts that they have used, so that none of their transactions commits in part."""
    _require_shared_scripts(store)
    store.caller_scripts.clear()
    store.apply(("SCRIPTFLUSH",))
    return OK


@command("SCRIPT|EXISTS found sha1 [sha1 ...]", "read", "Look up replicated scripts", internal_name=EXISTS)
def _exists(view: View, args: list[bytes]) -> Reply:
    """`args[1]` has one byte for each SHA1 that follows: 1 if the client's node has already found that script."""
    loaded = view.loaded_scripts()
    used = view.caller_scripts if isinstance(view, Evaluation) else RecentScripts()
    return [
        int(bool(found) or loaded.get(sha.lower()) is not None or sha.lower() in used.sources)
        for found, sha in zip(args[1], args[2:], strict=False)
    ]
