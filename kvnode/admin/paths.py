"""Turns what the operator typed into a path."""

from __future__ import annotations

from pathlib import Path

from kvnode.admin.errors import Refusal
from kvnode.config.parsing import clean


def path_of(text: str) -> Path:
    """Resolve a path argument, following a symbolic link. Raises Refusal.

    Surrounding whitespace and quotes are stripped unless a file with the literal name exists.
    """
    try:
        path = Path(text) if text and Path(text).exists() else Path(clean(text)).expanduser()
        return path.resolve() if path.is_symlink() else path
    except (OSError, RuntimeError) as error:  # The name is too long, or ~user does not exist.
        raise Refusal(f"{text}: {error.strerror if isinstance(error, OSError) else error}") from None
