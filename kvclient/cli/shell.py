"""The shell, which reads commands from an interactive prompt or from a pipe.

The interactive shell keeps running after a syntax error, an error reply or Ctrl-C. It exits on Ctrl-D, `exit` or
`quit`. With piped input, every reply goes to standard output, including errors, and the last command determines the
exit code.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

import click

from kvclient.cli import command_table, words
from kvclient.cli.conversation import Conversation
from kvclient.cli.listening import listen
from kvclient.cli.output import DONE, FAILED, Output, status_of
from kvclient.cli.piped_input import read_lines
from kvclient.cli.render import printable
from kvclient.cli.streams import exit_if_output_closed
from kvclient.cli.terminal import echo
from kvclient.client import KVClient
from kvclient.command_names import COMMANDS
from kvclient.credentials import credentials_in
from kvclient.declared_commands import READS
from kvclient.errors import AuthenticationError, KVError, PermissionDenied, code_of
from kvclient.redaction import HIDDEN, is_secret
from kvclient.replies import ErrorReply
from kvclient.request_base import STREAMS

# Like redis-cli, the shell prints the elapsed time after a reply this slow, for example during a failover.
SLOW_REPLY_S = 0.5
LEAVE = frozenset({"EXIT", "QUIT"})
DELETE_ALL = frozenset({"FLUSHALL", "FLUSHDB"})
HOW_TO_LOG_IN = "Type `AUTH [user] password`, or start the shell with --ask-password or --password-file."


def run_pipe(client: KVClient, output: Output, tells_nothing: bool, ends_at_error: bool) -> int:
    """Run the commands on standard input. Return the exit code of the last command that ran."""
    status, conversation = DONE, Conversation(client)
    for text, command, reply in _replies(client, conversation, output):
        output.reply(reply)
        sys.stdout.flush()
        exit_if_output_closed()
        status = status_of(command, reply, tells_nothing=tells_nothing)
        if status == FAILED and ends_at_error:
            echo(f"stopped at the first failed command: {printable(_shown(text)[:80])}", err=True)
            break
        if status == FAILED and _leaves_wrong_database(conversation, text, command):
            echo(f"stopped to keep the rest of the input out of database {client.db}", err=True)
            break
    return status


def _shown(text: str) -> str:
    return HIDDEN if is_secret(text) else text


def _split(text: str) -> list[bytes]:
    """Like `words.split`, but the error never quotes a password."""
    try:
        return words.split(text)
    except words.SplitError:
        if not is_secret(text):
            raise
    raise words.SplitError(f'invalid quoting in this line {HIDDEN}; put an argument with quotes, spaces or # in "…"')


def _leaves_wrong_database(conversation: Conversation, text: str, command: Sequence[bytes]) -> bool:
    """Whether a line that has run failed to change the database. `command` is empty if the line is malformed.

    Safety: the lines after it must not run, because they would overwrite the keys of another database.
    """
    return conversation.changes_database(command) if command else words.command_name(text) == "SELECT"


def _replies(client: KVClient, conversation: Conversation, output: Output) -> Iterator[tuple[str, list[bytes], Any]]:
    """Run each command on standard input, and yield its text, its arguments and its reply."""
    try:
        for line in read_lines(sys.stdin.buffer):
            for text in words.lines(line.rstrip("\r\n")):
                try:
                    command = _split(text)
                except words.SplitError as error:
                    yield text, [], ErrorReply(f"ERR {error}")
                    continue
                if not command:
                    continue
                name = _name(command)
                if name in LEAVE:
                    return
                # Standard input can be a terminal here if only the output is redirected.
                if name in DELETE_ALL and sys.stdin.isatty() and not click.confirm(_question(client, name), err=True):
                    continue
                if _subscribes(conversation, command):
                    yield text, command, _listen(client, command, output)
                else:
                    yield text, command, execute(conversation, command)
    except UnicodeDecodeError as error:
        yield "", [], ErrorReply(f"ERR the input is not valid {error.encoding.upper()}; save it as UTF-8")


def execute(client: Conversation, command: Sequence[bytes]) -> Any:
    """Run a command and return its reply. A KVError is returned as an ErrorReply."""
    try:
        return client.command(command)
    except KVError as error:
        return ErrorReply(error.text)


def _subscribes(conversation: Conversation, command: Sequence[bytes]) -> bool:
    return command[0].upper() in STREAMS and not conversation.in_transaction


def _listen(client: KVClient, command: Sequence[bytes], output: Output) -> ErrorReply:
    """Print messages until Ctrl-C, or until the subscription fails. Return the error."""
    try:
        listen(client, command, output)
    except KVError as error:
        return ErrorReply(error.text)


def _question(client: KVClient, name: str) -> str:
    return f"Delete every key in database {client.db}?" if name == "FLUSHDB" else "Delete every key in the cluster?"


def _name(command: Sequence[bytes]) -> str:
    return command[0].decode("utf-8", "replace").upper()


class Shell:
    """The interactive shell."""

    def __init__(self, client: KVClient, output: Output) -> None:
        self._client = client
        self._conversation = Conversation(client)
        self._output = output
        self._table = dict(command_table.OWN_COMMANDS)
        self._is_connected = False
        self._needs_table = True

    def run(self) -> None:
        # Imported here so that one-shot commands and piped input start faster.
        from kvclient.cli.prompt import new_session

        self._greet()
        session = new_session(self._table, self._prompt)
        with suppress(EOFError):  # Ctrl-D, `exit` or `quit`
            while True:
                with suppress(KeyboardInterrupt):
                    self._run_input(session.prompt())

    def _prompt(self) -> str:
        mark = "(TX)" if self._conversation.in_transaction else ""
        db = f"[{self._client.db}]" if self._client.db else ""
        return f"{self._client.node if self._is_connected else 'not connected'}{db}{mark}> "

    def _greet(self) -> None:
        try:
            fields = self._client.info("server")
        except PermissionDenied:
            fields = {}
        except KVError as error:
            self._is_connected = isinstance(error, AuthenticationError)
            self._output.error("Authentication is required." if error.code == "NOAUTH" else error.text)
            if self._is_connected:
                self._output.note(HOW_TO_LOG_IN)
            return
        except KeyboardInterrupt:
            return
        self._is_connected = True
        self._load_table()
        version = fields.get("kvnode_version")
        name = f"kvnode {version}" if version else f"redis {fields.get('redis_version', '')}" if fields else "Connected"
        self._output.note(f"{name} at {self._client.node}. Type `help` to list commands, or Ctrl-D to exit.")

    def _load_table(self) -> None:
        """Fetch the commands' documentation. A user who may not read it gets only their names, until the next AUTH."""
        try:
            table = command_table.parse(self._client.command("COMMAND", "DOCS"))
        except PermissionDenied:
            table = {name: command_table.Command(name) for name in sorted(COMMANDS - self._table.keys())}
        except KVError:
            return
        self._table.update(table)
        self._needs_table = not table

    def _run_input(self, text: str) -> None:
        """Run one or more typed or pasted lines. Raises KeyboardInterrupt on Ctrl-C, and EOFError to exit."""
        lines = words.lines(text)
        for number, line in enumerate(lines, 1):
            if len(lines) > 1:
                self._output.note(f"> {_shown(line)}")
            may_continue = False
            try:
                may_continue = self._run_line(line)
            finally:
                if not may_continue and number < len(lines):
                    self._output.error(f"skipped the last {len(lines) - number} of the pasted lines")
            if not may_continue:
                return

    def _run_line(self, line: str) -> bool:
        """Run one line, and return whether the lines that were pasted after it may run."""
        try:
            command = _split(line)
        except words.SplitError as error:
            self._output.error(str(error))
            return not _leaves_wrong_database(self._conversation, line, [])
        if not command:
            return True
        name = _name(command)
        if name in LEAVE:
            raise EOFError
        if name in ("HELP", "?"):
            self._help([word.decode("utf-8", "replace") for word in command[1:]])
        elif name == "CLEAR":
            click.clear()
        elif name in DELETE_ALL and not self._confirm_flush(name):
            self._output.note("nothing was deleted")
        elif _subscribes(self._conversation, command):
            self._subscribe(command)
        else:
            self._send(command)
        for remark in words.look_alikes(line):
            self._output.note(remark)
        return not _leaves_wrong_database(self._conversation, line, command)

    def _confirm_flush(self, name: str) -> bool:
        from prompt_toolkit import prompt

        try:
            answer = prompt(f"{_question(self._client, name)} [y/N] ").strip()
        except (KeyboardInterrupt, EOFError):
            return False
        if answer.lower() not in ("", "n", "no", "y", "yes"):
            # Without bracketed paste, the next pasted line is read as the answer.
            self._output.error(f"this line was read as the answer and not executed: {_shown(answer)}")
        return answer.lower() in ("y", "yes")

    def _subscribe(self, command: list[bytes]) -> None:
        self._output.note("Press Ctrl-C to stop listening.")
        try:
            self._output.reply(_listen(self._client, command, self._output))
        except KeyboardInterrupt:
            self._output.note("stopped listening")
            raise

    def _send(self, command: list[bytes]) -> None:
        sys.stdout.flush()  # Show the output of earlier pasted lines, because this command may block.
        node, began = self._client.node, time.monotonic()
        error = None
        try:
            reply = self._conversation.command(command)
        except KVError as failure:
            error, reply = failure, ErrorReply(failure.text)
        except KeyboardInterrupt:
            is_read = command[0].upper() in READS
            self._output.error("interrupted" if is_read else "interrupted: the command may have been applied")
            raise
        seconds = time.monotonic() - began
        self._output.reply(reply)
        if isinstance(reply, ErrorReply) and "unknown command" in reply:
            name = command[0].decode("utf-8", "replace")
            # The node's error shows unprintable characters as spaces, so show what was really sent.
            typed = "" if name.isprintable() or is_secret(name) else f"the command was {name!r}"
            if remarks := [*filter(None, (typed, words.unknown_command_hint(name, self._table)))]:
                self._output.note("; ".join(remarks))
        if seconds >= SLOW_REPLY_S:
            self._output.note(f"({seconds:.2f}s)")
        if self._client.node != node:
            kept = " except for the database" if self._client.db else ""
            self._output.note(f"switched to {self._client.node}; connection settings were reset{kept}")
        code = code_of(error.reason) if error else ""
        is_refused = code in ("NOAUTH", "WRONGPASS")
        if code == "NOAUTH":
            self._output.note(HOW_TO_LOG_IN)
        self._is_connected = not error or is_refused or bool(error.code)
        self._needs_table |= not error and credentials_in(command) is not None
        if self._is_connected and self._needs_table and not is_refused:
            self._load_table()

    def _help(self, topics: list[str]) -> None:
        command, count = command_table.find(self._table, topics)
        if not topics:
            self._output.text(command_table.overview(self._table))
            self._output.note("Type `help @<group>` for a group's commands, or `help <command>` for details.")
            self._output.note("Tab completes, and Ctrl-R searches the history.")
        elif command is None and (lines := command_table.describe_group(self._table, " ".join(topics))):
            self._output.text(lines)
        elif command is None or count < len(topics):
            near = "" if command else words.unknown_command_hint(topics[0], self._table)
            self._output.error(f"no help for {_shown(' '.join(topics))!r}{near and '; '}{near}")
        else:
            self._output.text(command_table.describe(command))
