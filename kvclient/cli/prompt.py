"""The shell's line editor, with history, completion and syntax hints from the server's command table.

This module is separate from shell.py because prompt_toolkit is slow to import and only a terminal needs it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.layout.processors import AfterInput
from prompt_toolkit.styles import Style

from kvclient.cli.command_table import Table, choices, hint
from kvclient.cli.terminal import echo
from kvclient.cli.words import command_start_lines, has_unknown_command, typed
from kvclient.redaction import is_secret


def new_session(table: Table, prompt: Callable[[], str]) -> PromptSession[str]:
    """Create the line editor. The contents of `table` and the result of `prompt` may change while it is in use."""

    def after_input() -> str:
        document = session.default_buffer.document
        # Remove the hint once the line is submitted or canceled.
        return "" if get_app().is_done or not document.is_cursor_at_the_end else hint_after(table, document.text)

    def continuation(width: int, row: int, wrapped: int) -> str:
        """Return the prompt for a later line of a paste, which shows whether the line starts inside a quote."""
        if wrapped:
            return ""
        return ("> " if row in command_start_lines(session.default_buffer.text) else "quote> ").rjust(width)

    session: PromptSession[str] = PromptSession(
        lambda: [("class:prompt", prompt())],
        history=_history(),
        completer=CommandCompleter(table),
        complete_while_typing=True,
        input_processors=[AfterInput(after_input, style="class:hint")],
        style=Style.from_dict({"hint": "ansibrightblack", "prompt": "bold", "prompt-continuation": "ansibrightblack"}),
        prompt_continuation=continuation,
        enable_open_in_editor=True,
        reserve_space_for_menu=6,
    )
    return session


class CommandCompleter(Completer):
    """Completes commands, subcommands and options, in the letter case that the user started typing."""

    def __init__(self, table: Table) -> None:
        self._table = table

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterable[Completion]:
        words, prefix = typed(document.text_before_cursor)
        if not prefix and not complete_event.completion_requested:
            return
        if words and words[0].upper() == "HELP":
            del words[0]
        for name, remark in choices(self._table, words).items():
            if name.startswith(prefix.upper()) and name != prefix.upper():
                text = name.lower() if prefix.islower() else name
                yield Completion(text, start_position=-len(prefix), display_meta=remark)


def hint_after(table: Table, text: str) -> str:
    """Return the hint to show at the end of a line, with a leading space if one is needed."""
    words, prefix = typed(text)
    rest = hint(table, [*words, prefix] if prefix else words)
    return f" {rest}" if rest and prefix else rest


class _WithoutSecrets(History):
    """A history that leaves out the lines with secrets."""

    def append_string(self, string: str) -> None:
        if not is_secret(string):  # Safety: a password is neither saved nor recalled.
            super().append_string(string)


class _MemoryHistory(_WithoutSecrets, InMemoryHistory):
    pass


class BestEffortHistory(_WithoutSecrets, FileHistory):
    """A history file that ignores I/O errors, so that an unreadable file or a full disk does not stop the shell.

    An unknown command can be recalled and corrected, but is not saved.
    """

    def load_history_strings(self) -> Iterable[str]:
        try:
            return list(super().load_history_strings())
        except OSError:
            return []

    def store_string(self, string: str) -> None:
        if not has_unknown_command(string):
            with suppress(OSError, UnicodeError):
                _make_private(Path(os.fsdecode(self.filename)))  # The file may have been deleted or replaced.
                super().store_string(string)


def _make_private(path: Path) -> None:
    """Create the file if it is missing, and make sure that only its owner can read it. Raises OSError."""
    path.touch(mode=0o600)
    if not path.is_file():  # Opening a FIFO would block.
        raise OSError(f"{path} is not a regular file")
    if path.stat().st_mode & 0o077:
        path.chmod(0o600)


def _history() -> History:
    """Open $XDG_STATE_HOME/kvclient/history (by default under ~/.local/state), or else keep history in memory."""
    state = Path(os.environ.get("XDG_STATE_HOME", ""))
    try:
        path = (state if state.is_absolute() else Path("~/.local/state").expanduser()) / "kvclient" / "history"
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        _make_private(path)
        return BestEffortHistory(str(path))
    except (OSError, RuntimeError) as error:
        echo(f"command history will not be saved: {error}", err=True)
        return _MemoryHistory()
