"""The `kvclient` command line. Each one-shot command builds a request, sends it and prints the reply.

Exit codes: 0 for success, 1 for an error (printed to standard error), 2 for a usage error, and 74 if standard output
cannot be written. With --exit-status, 3 means that no key was found or that a condition was not met.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from typing import Any

import click

from kvclient import collection_requests, requests
from kvclient.cli.help_command import help_command
from kvclient.cli.listening import listen
from kvclient.cli.options import COMMON_OPTIONS, Group, Options, pass_options, word
from kvclient.cli.output import Form, status_of
from kvclient.cli.redis_cli_flags import FLAGS, apply_security, choose_nodes
from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.watching import check_prefix, print_changes
from kvclient.nodes import clean
from kvclient.request_base import STREAMS, Request


def _version() -> str:
    try:
        return version("kvnode")
    except PackageNotFoundError:
        return "unknown"


@click.group(cls=Group, params=[*COMMON_OPTIONS, *FLAGS], context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(_version(), prog_name="kvclient")
@pass_options
def main(options: Options, /, **flags: Any) -> None:
    """Send commands to a kvnode cluster, one at a time or from a shell.

    Put "--" before a key or value that starts with "-".

    redis-cli's connection flags, such as -h HOST and -p PORT, work before the command.
    """
    options.nodes = choose_nodes(flags, options.nodes)
    apply_security(flags, options.security)


argument = partial(click.argument, type=word)


def send_and_print(options: Options, request: Request[Any], show: Callable[[Any], object] | None = None) -> None:
    """Send the request and print the reply. Exit if the reply calls for a nonzero exit code."""
    with options.client() as client:
        reply = client.command(*request.args)
    (show or options.output().reply)(reply)
    if status := status_of(request.args, reply, tells_nothing=options.tells_nothing):
        raise SystemExit(status)


def print_messages(options: Options, *command: bytes) -> None:
    """Subscribe or monitor, and print messages until Ctrl-C, which is not an error."""
    with options.client() as client, suppress(KeyboardInterrupt):
        listen(client, command, options.output())


def one_shot(name: str, request: Callable[..., Request[Any]], text: str, *parameters: Any) -> None:
    """Register the command `name`, which passes its parameters to `request` and sends the result."""

    def run(options: Options, /, keys: tuple[bytes, ...] = (), **given: Any) -> None:
        if given.get("value") == b"-":
            given["value"] = sys.stdin.buffer.read()
        send_and_print(options, request(*keys, **given))

    command: Any = pass_options(run)
    for parameter in reversed(parameters):
        command = parameter(command)
    main.command(name=name, help=text)(command)


KEY, VALUE = argument("key"), argument("value")
KEYS = argument("keys", nargs=-1, required=True)
FROM_INPUT = '\n\nIf VALUE is "-", the value is read from standard input.'
FIRST_FROM_INPUT = '\n\nIf the first VALUE is "-", the value is read from standard input.'


main.begin_topic("Any command")


@main.command()
@click.option("--fail", "ends_at_error", is_flag=True, help="Stop piped input at the first error and exit with 1.")
@pass_options
def shell(options: Options, ends_at_error: bool) -> None:
    """Open a shell, or run commands from standard input.

    Piped input has one command per line. The shell prints each reply and exits with the exit code of the last command.
    It stops after a SELECT that fails.
    """
    from kvclient.cli.shell import Shell, run_pipe

    output = options.output()
    with options.client() as client:
        if sys.stdin.isatty() and sys.stdout.isatty():
            Shell(client, output).run()
        else:
            raise SystemExit(run_pipe(client, output, options.tells_nothing, ends_at_error))


@main.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@argument("command")
@argument("args", nargs=-1)
@pass_options
def raw(options: Options, command: bytes, args: tuple[bytes, ...]) -> None:
    """Send any command, for example: raw SET k v NX."""
    if command.upper() in STREAMS:
        print_messages(options, command, *args)
    else:
        send_and_print(options, requests.command(command, *args))


main.add_command(help_command)

main.begin_topic("Keys and strings")


@main.command()
@argument("key")
@click.option("-n", "--no-newline", is_flag=True, help="Print the raw value without a trailing newline.")
@pass_options
def get(options: Options, key: bytes, no_newline: bool) -> None:
    """Print the value of a key.

    A missing key prints (nil) on a terminal, null with --json, and an empty line otherwise.
    """

    def write(value: bytes | None) -> None:
        sys.stdout.buffer.write(value or b"")

    send_and_print(options, requests.get(key), write if no_newline else None)


def set_request(key: bytes, value: bytes, is_get: bool, **options: Any) -> Request[Any]:
    for one, other in (("nx", "xx"), ("ex", "px"), ("ex", "keepttl"), ("px", "keepttl")):
        if options[one] and options[other]:
            raise click.UsageError(f"--{one} and --{other} are mutually exclusive")
    request = requests.set(key, value, **options)
    return requests.command(*request.args, "GET") if is_get else request


one_shot(
    "set",
    set_request,
    "Create a key or replace its value." + FROM_INPUT,
    KEY,
    VALUE,
    click.option("--nx", is_flag=True, help="Set the key only if it does not exist."),
    click.option("--xx", is_flag=True, help="Set the key only if it already exists."),
    click.option("--get", "is_get", is_flag=True, help="Print the previous value."),
    click.option("--ex", type=int, metavar="SECONDS", help="Set a TTL in seconds."),
    click.option("--px", type=int, metavar="MILLISECONDS", help="Set a TTL in milliseconds."),
    click.option("--keepttl", is_flag=True, help="Keep the key's existing TTL."),
)


def by(what: str) -> Any:
    return click.option("--by", type=int, default=1, show_default=True, help=f"Amount to {what}.")


one_shot("upd", requests.upd, "Replace the value of an existing key." + FROM_INPUT, KEY, VALUE)
one_shot("del", requests.delete, "Delete keys and print how many were deleted.", KEYS)
one_shot("exists", requests.exists, "Print how many of the keys exist.", KEYS)
one_shot("append", requests.append, "Append to a value and print its new length." + FROM_INPUT, KEY, VALUE)
one_shot("getdel", requests.getdel, "Delete a key and print its value.", KEY)
one_shot("strlen", requests.strlen, "Print the length of a value in bytes.", KEY)
one_shot("type", requests.type, 'Print the type of a key, or "none" if it is missing.', KEY)
one_shot("incr", requests.incr, "Increment an integer and print the new value.", KEY, by("add"))
one_shot("decr", requests.decr, "Decrement an integer and print the new value.", KEY, by("subtract"))

one_shot("expire", requests.expire, "Set a key's TTL to TIME seconds.", KEY, click.argument("time", type=int))
one_shot("persist", requests.persist, "Remove a key's TTL.", KEY)
one_shot(
    "ttl", requests.ttl, "Print a key's TTL in seconds.\n\nPrints -1 if it has no TTL, and -2 if it is missing.", KEY
)

main.begin_topic("Hashes")

FIELD = argument("field")
one_shot("hget", requests.hget, "Print the value of a hash field.", KEY, FIELD)
one_shot("hset", requests.hset, "Set a hash field; print 1 if it is new, 0 otherwise." + FROM_INPUT, KEY, FIELD, VALUE)
one_shot("hgetall", requests.hgetall, "Print all fields and values of a hash.", KEY)
FIELDS = argument("keys", nargs=-1, required=True, metavar="KEY FIELD...")
one_shot("hdel", requests.hdel, "Delete hash fields and print how many were deleted.", FIELDS)

main.begin_topic("Lists")


def words(metavar: str) -> Any:
    return argument("keys", nargs=-1, required=True, metavar=metavar)


def push_request(name: str, key: bytes, value: bytes, more: tuple[bytes, ...]) -> Request[Any]:
    return requests.command(name, key, value, *more)


MORE = argument("more", nargs=-1, metavar="[VALUE]...")
START, STOP = argument("start", default="0"), argument("end", default="-1")
WAIT = click.option(
    "--wait", type=click.FloatRange(min=0), metavar="SECONDS", help="Wait this long for an element; 0 means no limit."
)


def pop(name: str, text: str) -> None:
    """Register a pop that prints only the element, whether or not it waits."""

    @main.command(name=name, help=text)
    @KEY
    @WAIT
    @pass_options
    def run(options: Options, key: bytes, wait: float | None) -> None:
        if wait is None:
            send_and_print(options, requests.command(name.upper(), key))
        else:
            request = requests.command(f"B{name.upper()}", key, repr(wait))
            send_and_print(options, request, lambda reply: options.output().reply(reply and reply[1]))


for end, where in (("l", "head"), ("r", "tail")):
    text = f"Add values at the {where} of a list; print its length." + FIRST_FROM_INPUT
    one_shot(f"{end}push", partial(push_request, f"{end.upper()}PUSH"), text, KEY, VALUE, MORE)
    pop(f"{end}pop", f"Remove and print the element at the {where} of a list.")
one_shot("llen", collection_requests.llen, "Print the length of a list.", KEY)
INDEXES = "\n\nSTART and END are inclusive, and count from the end if negative. The default is all."
one_shot("lrange", collection_requests.lrange, "Print the elements of a list." + INDEXES, KEY, START, STOP)

main.begin_topic("Sets")

MEMBERS = words("KEY MEMBER...")
one_shot("sadd", collection_requests.sadd, "Add members to a set and print how many are new.", MEMBERS)
one_shot("srem", collection_requests.srem, "Remove set members and print how many were removed.", MEMBERS)
one_shot("smembers", collection_requests.smembers, "Print all members of a set.", KEY)

main.begin_topic("Sorted sets")

one_shot(
    "zadd",
    partial(requests.command, "ZADD"),
    "Set scores in a sorted set; print how many are new.",
    words("KEY SCORE MEMBER [SCORE MEMBER]..."),
)
one_shot("zrem", collection_requests.zrem, "Remove sorted set members; print how many were removed.", MEMBERS)
WITH_SCORES = click.option("--withscores", is_flag=True, help="Print each member's score too.")
one_shot(
    "zrange", collection_requests.zrange, "Print sorted set members by rank." + INDEXES, KEY, START, STOP, WITH_SCORES
)

main.begin_topic("Streams")

one_shot(
    "xadd",
    partial(requests.command, "XADD"),
    "Append an entry to a stream and print its id.\n\nAn ID of '*' generates one.",
    words("KEY ID FIELD VALUE [FIELD VALUE]..."),
)
one_shot("xlen", collection_requests.xlen, "Print the number of entries in a stream.", KEY)
one_shot(
    "xrange",
    collection_requests.xrange,
    "Print the entries of a stream.\n\nMIN and MAX are inclusive ids. The default is all.",
    KEY,
    argument("min", default="-"),
    argument("max", default="+"),
    click.option("--count", type=click.IntRange(min=1), help="Maximum number of entries to print."),
)

main.begin_topic("Pub/sub")

one_shot(
    "publish",
    lambda channel, value: requests.publish(channel, value),
    "Publish a message; print the number of subscribers." + FROM_INPUT,
    argument("channel"),
    VALUE,
)


def subscriber(name: str, what: str, metavar: str) -> None:
    @main.command(name=name, help=f"Print the messages of {what} until Ctrl-C.")
    @argument("names", nargs=-1, required=True, metavar=metavar)
    @pass_options
    def run(options: Options, names: tuple[bytes, ...]) -> None:
        print_messages(options, name.encode(), *names)


subscriber("subscribe", "channels", "CHANNEL...")
subscriber("psubscribe", "matching channels", "PATTERN...")
subscriber("ssubscribe", "shard channels", "CHANNEL...")


main.begin_topic("Several keys")

one_shot("mget", requests.mget, "Print the values of several keys, one per line.", KEYS)


def mset_request(*words: bytes) -> Request[Any]:
    if len(words) % 2:
        raise click.UsageError("each key needs a value")
    return requests.mset(dict(zip(words[::2], words[1::2], strict=True)))


PAIRS = argument("keys", nargs=-1, required=True, metavar="KEY VALUE [KEY VALUE]...")
one_shot("mset", mset_request, "Set several keys atomically.", PAIRS)
one_shot(
    "keys",
    requests.keys,
    "Print all keys, or those that match a pattern.\n\n"
    "PATTERN is a glob: * ? [abc] [a-z]. All keys arrive in one reply, so use `scan` if there are many.",
    argument("pattern", default="*"),
)


@main.command()
@click.option("--match", type=word, metavar="PATTERN", help="Print only keys that match this glob pattern.")
@click.option("--count", type=click.IntRange(min=1), default=1000, show_default=True, help="Keys to scan per request.")
@pass_options
def scan(options: Options, match: bytes | None, count: int) -> None:
    """Print all keys, fetching them in batches.

    A key may be printed more than once.
    """
    output = options.output()
    with options.client() as client:
        for key in client.scan(match, count):
            output.reply(key)
            exit_if_output_closed()


@main.command(db_help="Print only this database. Default: all, unless a URL or $KVCLIENT_DB names one above 0.")
@argument("prefix", default="")
@click.option(
    "--from",
    "cursor",
    default="$",
    metavar="CURSOR",
    help="Start after this cursor or seq, or with a snapshot if it is 0. Default: now.",
)
@click.option("--keys-only", is_flag=True, help="Omit the values and other arguments.")
@pass_options
def watch(options: Options, prefix: bytes, cursor: str, keys_only: bool) -> None:
    """Print committed changes until Ctrl-C.

    PREFIX selects the keys that start with it, and is not a pattern. Each line has a change's seq, time, database,
    verb, key and arguments, which are quoted even with --raw. With --json, each line has a cursor for --from.

    For the WATCH command of transactions, use `kvclient shell`.
    """
    if click.get_current_context().info_name == "WATCH":  # A script that means Redis's command must not hang.
        raise click.UsageError("WATCH works only in `kvclient shell`; to print changes, write `watch` in lowercase")
    check_prefix(prefix)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with options.client() as client, suppress(KeyboardInterrupt):
        db = client.db or options.db
        print_changes(client, prefix, word(clean(cursor)), db, is_json=options.form is Form.JSON, keys_only=keys_only)


one_shot(
    "range",
    requests.range,
    "Print a range of keys and their values, in key order.\n\n"
    'START is inclusive and END is exclusive. The defaults, "-" and "+", leave the range unbounded.',
    argument("start", default="-"),
    argument("end", default="+"),
    click.option("--limit", type=click.IntRange(min=0), help="Maximum number of keys to print."),
)
one_shot("dbsize", requests.dbsize, "Print the number of keys in the database.")
IF_SURE = click.confirmation_option(prompt="Delete every key in the cluster?")
one_shot("flushall", requests.flushall, "Delete every key in every database.", IF_SURE)

main.begin_topic("Import and export")

_COPY_HELP = """

Function libraries and all databases are copied, unless --db names one. Except with --follow, stop all writers
first, or the copy will not be consistent. A key that already exists with another value or expiry time is named and left
alone. An interrupted run can be repeated.

The --remote-* options apply to the server in the URL. All other options and KVCLIENT_* variables apply to the cluster.

The exit code is 1 if anything was not copied or could not be checked, or if the comparison found a difference."""
_COPY_OPTIONS = (
    click.option("--replace", is_flag=True, help="Overwrite keys, or a file, that already exist."),
    click.option("--verify", is_flag=True, help="Compare both sides after the copy."),
    click.option("--verify-only", is_flag=True, help="Compare both sides and write nothing."),
    click.option(
        "--exclude",
        multiple=True,
        type=word,
        metavar="PATTERN",
        help="Neither copy nor compare the keys that match this glob pattern. Can be repeated.",
    ),
    click.option("--remote-user", metavar="NAME", help="User at the other server. Default: the one in the URL."),
    click.option(
        "--remote-password-file",
        metavar="FILE",
        help="File that holds the other server's password. Default: the password in the URL, else in "
        "$KVCLIENT_REMOTE_PASSWORD.",
    ),
    click.option("--remote-ca-file", metavar="FILE", help="CA certificates for the other server. Implies TLS."),
    click.option("--remote-cert-file", metavar="FILE", help="Client certificate for the other server. Implies TLS."),
    click.option("--remote-key-file", metavar="FILE", help="Private key of that certificate."),
    click.option("--remote-insecure", is_flag=True, help="Use TLS, but accept any certificate from the other server."),
)


def copy_command(name: str, text: str, *parameters: Any) -> None:
    """Register `import` or `export`. Their package is imported only when one of them runs."""

    def run(options: Options, /, **given: Any) -> None:
        from kvclient.cli.import_export import Job, run
        from kvclient.migration.servers.remote import RemoteOptions

        remote = {key.removeprefix("remote_"): given.pop(key) for key in list(given) if key.startswith("remote_")}
        raise SystemExit(run(Job(is_import=name == "import", remote=RemoteOptions(**remote), **given), options))

    command: Any = pass_options(run)
    for parameter in reversed((*parameters, *_COPY_OPTIONS)):
        command = parameter(command)
    main.command(name=name, help=text + _COPY_HELP, db_help="Copy only this database. Default: all.")(command)


copy_command(
    "import",
    "Copy keys from Redis or a file into the cluster.\n\nSOURCE is a redis:// or rediss:// URL, a JSON Lines file, "
    '"-" for JSON Lines on standard input, an RDB file such as dump.rdb, or the directory of an append-only file, '
    "such as appendonlydir. For a Redis Cluster, name any node.",
    click.argument("place", metavar="SOURCE"),
    click.option(
        "--check",
        is_flag=True,
        help="Copy nothing. Report missing commands, other obstacles and the memory needed. No cluster is required. "
        "It checks for --follow and --verify, unless you add the options that you will use.",
    ),
    click.option(
        "--follow",
        is_flag=True,
        help="Copy a Redis that is in use into an empty cluster, and keep copying its changes. To finish, stop the "
        'writers, and then enter "done" or send SIGUSR1. An interrupted run must start over.',
    ),
    click.option("--rdb-server", metavar="PROGRAM", help="The redis-server or valkey-server that loads Redis's files."),
)
copy_command(
    "export",
    "Copy the cluster's keys to Redis or a file.\n\nTARGET is a redis:// or rediss:// URL, a JSON Lines file, or "
    '"-" for JSON Lines on standard output.',
    click.argument("place", metavar="TARGET"),
    click.option(
        "--follow",
        is_flag=True,
        help="Copy the cluster into an empty Redis, and keep that standby in step while the application runs. To "
        'switch to it, stop the writers, and then enter "done" or send SIGUSR1. Repeating the command resumes it.',
    ),
    click.option(
        "--finish",
        is_flag=True,
        help="Make a standby ready for the application as it is, without the cluster. This starts its TTLs, returns "
        "popped jobs to their queues, and ends --follow.",
    ),
)


main.begin_topic("Nodes")

one_shot("ping", requests.ping, "Check that a node responds.")


@main.command()
@argument("sections", nargs=-1)
@pass_options
def info(options: Options, sections: tuple[bytes, ...]) -> None:
    """Print a node's INFO, or the given sections of it."""
    output = options.output()

    def show(reply: bytes) -> None:
        output.reply(requests.parse_info(reply) if output.form is Form.JSON else reply)

    send_and_print(options, requests.info(*sections), show)


@main.command()
@click.option("--writes", is_flag=True, help="Also exit with 1 if the leader is rejecting writes.")
@pass_options
def status(options: Options, writes: bool) -> None:
    """Show each node's role, log position and problems.

    Given a single node, the command discovers the others from it. The exit code is 1 unless one of the given nodes is
    the leader, and none belongs to another cluster. Once the cluster has changed its members, several addresses stand
    for all current members.
    """
    from kvclient.cli.status import current_members, others, show, view_of

    pinned = options.security.pinned_identity()
    with options.client(pins=False) as client:
        statuses = current_members(client, client.status())
        given = view_of(statuses, pinned)
        if addresses := others(client, given):
            statuses += client.status(addresses)
    show(statuses, options.output(), pinned)
    raise SystemExit(0 if given.leader and not (writes and given.leader.why_no_writes) else 1)


@main.command()
@pass_options
def monitor(options: Options) -> None:
    """Print the commands that one node receives until Ctrl-C."""
    print_messages(options, b"MONITOR")
