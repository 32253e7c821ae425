"""Writes the running command as shell text, for advice that repeats it with other options."""

from __future__ import annotations

import shlex

import click

from kvclient.nodes import parse_nodes
from kvnode.cli.finding import cluster_options
from kvnode.cli.node_addresses import parse_addresses


def running_command(**changes: object) -> str:
    """Return the running command as shell text.

    `changes` replaces arguments by their names, and None drops one. Safety: The password in a URL is left out."""
    command = click.get_current_context().command
    return " ".join(map(shell_word, ["kvnode", str(command.name), *_words(command, changes)]))


def cluster_arguments(node: str | None) -> list[str]:
    """Return the running command's options that reach the cluster, for advice that names another command.

    `node` replaces the addresses. Otherwise --cluster wins over --node, because most commands refuse the pair."""
    changes: dict[str, object] = {}
    if node:
        changes = {"nodes": (node,), "cluster": None}
    elif click.get_current_context().params["cluster"]:
        changes = {"nodes": ()}
    return _words(click.command("cluster")(cluster_options(lambda: None)), changes)


def _words(command: click.Command, changes: dict[str, object]) -> list[str]:
    """Return the running command's arguments that `command` also takes."""
    given = click.get_current_context().params | changes
    if texts := given["nodes"]:
        given["nodes"] = ",".join(map(str, parse_addresses("--node", texts)))
        for node in parse_nodes(texts):
            given["user"] = given["user"] or node.username.decode(errors="surrogateescape") or None
            given["tls"] |= bool(node.tls)
            given["ask_password"] |= bool(node.password) and given["password_file"] is None
    words = []
    for parameter in command.params:
        value = given.get(parameter.name or "")
        if value is not None and value is not False and value != ():
            for each in value if isinstance(value, tuple) else [value]:
                words += parameter.opts[:1] if isinstance(parameter, click.Option) else []
                words += [] if each is True else [str(each)]
    return words


def shell_word(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in word.encode(errors="surrogateescape")) + "'"
