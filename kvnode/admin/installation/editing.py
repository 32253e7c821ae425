"""Edits kvnode.toml, env.sh and a custom push.sh as text, so that the operator's comments and other changes stay.

Each function raises ValueError if the file has a form that it cannot edit safely.
"""

from __future__ import annotations

import re
import shlex
import tomllib
from collections.abc import Collection, Mapping, Sequence

import tomlkit

from kvclient.identity import IDENTITY_VARIABLE
from kvclient.nodes import clean
from kvnode.admin.installation.creating import member_text
from kvnode.admin.installation.layout import folder_name
from kvnode.admin.installation.lineage import PIN
from kvnode.config.members import Member, parse_members

SUSPENDED = "# While it is down and being replaced: "
"""Marks a line of push.sh that is restored if its member returns."""


def with_settings(text: str, values: Mapping[str, str]) -> str:
    """Set top-level settings. New ones come first, where they cannot separate a comment from what it describes."""
    document = tomlkit.parse(text)
    document.update({name: value for name, value in values.items() if document.get(name, value) != value})
    return tomlkit.dumps({name: value for name, value in values.items() if name not in document}) + document.as_string()


def listed_members(text: str) -> dict[str, Member]:
    """Return the members in the `cluster` setting, by id. Raises ConfigError too."""
    value = tomllib.loads(text).get("cluster", "")
    listed = ",".join(f"{id}={address}" for id, address in value.items()) if isinstance(value, dict) else str(value)
    return {member.id: member for member in parse_members(listed)}


def with_members(text: str, members: Sequence[Member]) -> str:
    before, document = listed_members(text), tomlkit.parse(text)
    if set(before.values()) == set(members):
        return text
    if not isinstance(table := document.get("cluster"), dict):
        return with_settings(text, {"cluster": ",".join(map(member_text, members))})
    table.update({each.id: member_text(each).partition("=")[2] for each in members if each not in before.values()})
    for id in table.keys() - {member.id for member in members}:
        del table[id]
    if set(listed_members(text := document.as_string()).values()) != set(members):
        raise ValueError("its form is not supported")
    return text


def with_nodes(text: str, current: Sequence[str], former: Collection[str]) -> str:
    """Update KVCLIENT_NODES. Other addresses stay, and a list without any member, such as a proxy, does not change."""
    found = re.search(r"""(?m)^(?:export )?KVCLIENT_NODES=((["']?)([\w.:,\[\]-]+)\2)(?=\s|$)""", text)
    if found is None:
        raise ValueError("it has no plain list in KVCLIENT_NODES")
    before = found[3].split(",")
    after = list(dict.fromkeys([*(each for each in before if each in current or each not in former), *current]))
    if after == before or not {*before} & {*current, *former}:
        return text
    return text[: found.start(1)] + shlex.quote(",".join(after)) + text[found.end(1) :]


def with_identity(text: str, identity: str) -> str:
    """Pin the cluster identity in env.sh."""
    line = f"export {IDENTITY_VARIABLE}={shlex.quote(identity)}"
    found = PIN.search(text)
    if found is None:
        return f"{text.rstrip()}\n{line}\n"
    # Safety: A shell without the pin may have reached a second cluster, which must not become the pinned one.
    if clean(found[2]).lower() not in ("", identity):
        raise ValueError(f"it pins the cluster identity {found[2]}")
    return text[: found.start()] + line + text[found.end() :]


def without_identity(text: str) -> str:
    """Clear the pinned cluster identity in env.sh."""
    return PIN.sub(r"\1", text)


def _word(text: str) -> str:
    return rf"(?<![\w.-]){re.escape(text)}(?![\w.-])"


def _destination(member: Member) -> str:
    return f"[{member.host}]" if ":" in member.host else member.host


def _copies(line: str, id: str) -> bool:
    """Whether the line is one whole command that copies only this member's files."""
    is_simple = re.fullmatch(r"(rsync|scp) [^;&|\\]*", line)
    return bool(is_simple) and set(re.findall(r"(?<=[\s/'\"])node-[\w.-]+(?=[\s/'\"])", line)) == {folder_name(id)}


def is_pushed(text: str, id: str) -> bool:
    return bool(re.search(rf"(?m)^[^#\n]*{_word(folder_name(id))}", text))


def with_push(text: str, new: Member, others: Sequence[Member]) -> str:
    """Repeat for `new` the lines that copy another member's folder to its host."""
    if is_pushed(text, new.id):
        return text
    lines = (text.removesuffix("\n") + "\n").splitlines(keepends=True)
    for other in reversed(others):
        host = _word(_destination(other)) + "(?=:)"
        own = [line for line in lines if _copies(line, other.id)]
        # On a machine with two members, the same destination would overwrite the other's files.
        if own and all(re.search(host, line) for line in own) and all(each.host != new.host for each in others):
            added = re.sub(
                _word(folder_name(other.id)), folder_name(new.id), re.sub(host, _destination(new), "".join(own))
            )
            lines.insert(lines.index(own[-1]) + 1, added)
            return "".join(lines)
    raise ValueError("it has no line that can be adapted")


def without_push(text: str, id: str, prefix: str) -> str:
    """Turn the member's lines into comments."""
    text = _with_prefix(text, id, prefix)
    if is_pushed(text, id):
        raise ValueError("its form is not supported")
    return text


def with_push_resumed(text: str, id: str, is_down: bool) -> str:
    """Restore the member's suspended lines. While it is down, its replacement may have its address."""
    resumed = text if is_pushed(text, id) else _with_prefix(text, id, "")
    if resumed != text and is_down:
        raise ValueError(f"{id} is down")
    return resumed


def _with_prefix(text: str, id: str, prefix: str) -> str:
    pairs = ((line, line.removeprefix(SUSPENDED)) for line in text.splitlines(keepends=True))
    return "".join(prefix + command if _copies(command, id) else line for line, command in pairs)
