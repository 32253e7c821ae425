"""The user and password of a client, and where they come from: arguments, then URLs, then environment variables.

Safety: no message and no repr in this module contains a password.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from kvclient.advice import SEND_PASSWORD
from kvclient.errors import AuthenticationError, Refusal
from kvclient.nodes import INVISIBLE, Node, clean

USER_VARIABLE = "KVCLIENT_USER"
PASSWORD_VARIABLE = "KVCLIENT_PASSWORD"
PASSWORD_FILE_VARIABLE = "KVCLIENT_PASSWORD_FILE"
NODE_PASSWORD_VARIABLE = "KVNODE_PASSWORD"
DEFAULT_USER = b"default"
PASSWORD_BYTES_MAX = 4096
FILE_BYTES_MAX = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Credentials:
    """A user and a password, which is empty if none was given. `source` says where the password came from.

    The repr omits the user too, because `AUTH password user` and `redis://password:@host` are easy mistakes.
    """

    username: bytes = field(default=DEFAULT_USER, repr=False)
    password: bytes = field(default=b"", repr=False)
    source: str = field(default="", compare=False)
    hint: str = field(default="", compare=False, repr=False)
    """Advice to append to a WRONGPASS error."""

    def hello(self) -> tuple[bytes, ...]:
        """Return the command that selects RESP3 and authenticates."""
        return (b"HELLO", b"3") if self == ANONYMOUS else (b"HELLO", b"3", b"AUTH", self.username, self.password)

    def explain(self, reply: str) -> Refusal:
        """Return a node's NOAUTH or WRONGPASS reply together with what to do about it."""
        reason, advice = reply, ""
        if reply.startswith("NOAUTH"):
            reason, advice = "NOAUTH the node requires a password", SEND_PASSWORD
        elif not self.password:
            reason, advice = f"{reply} No password was given", SEND_PASSWORD
        elif self.source and self.username == DEFAULT_USER:
            advice = f"Check {self.source}, or name a user with --user (username= in Python){self.hint}"
        elif self.source:
            advice = f"Check the user's name and {self.source}"
        return Refusal(reason, AuthenticationError, advice)


ANONYMOUS = Credentials()


def credentials_in(command: Sequence[bytes]) -> Credentials | None:
    """Return the credentials in an AUTH or HELLO command, or None if the command does not authenticate."""
    name = command[0].upper()
    if name == b"AUTH" and len(command) in (2, 3):
        return Credentials(command[1] if len(command) == 3 else DEFAULT_USER, command[-1])
    found, at = None, 2
    while name == b"HELLO" and at + 2 < len(command):
        if command[at].upper() == b"AUTH":
            found = Credentials(command[at + 1], command[at + 2])
            at += 1
        at += 2
    return found


def choose_credentials(
    username: str | bytes | None, password: str | bytes | None, node: Node, environment: Mapping[str, str]
) -> Credentials:
    """Combine the arguments, the URL of `node` and the environment. Raises ValueError.

    An empty argument means the default user, or no password. A URL with only a password means the default user.
    """
    if username is None:
        is_in_url = node.username or node.password
        username = node.username if is_in_url else clean(environment.get(USER_VARIABLE, ""))
    user = _encode("username", username) or DEFAULT_USER
    if password is not None:
        return Credentials(user, _encode("password", password), "the password", url_hint(node, user))
    if node.password:
        return url_credentials(node, user)
    if PASSWORD_FILE_VARIABLE in environment:
        if PASSWORD_VARIABLE in environment:
            raise ValueError(f"both {PASSWORD_VARIABLE} and {PASSWORD_FILE_VARIABLE} are set; use only one of them")
        found = read_password_file(clean(environment[PASSWORD_FILE_VARIABLE]), PASSWORD_FILE_VARIABLE)
        return Credentials(user, found, f"the password in {PASSWORD_FILE_VARIABLE}")
    # Safety: KVNODE_PASSWORD belongs to the default user, so it is never sent in the name of another.
    for variable in (PASSWORD_VARIABLE, NODE_PASSWORD_VARIABLE) if user == DEFAULT_USER else (PASSWORD_VARIABLE,):
        if variable in environment:
            return Credentials(user, parse_password(environment[variable], variable), f"the password in {variable}")
    return Credentials(user)


def url_credentials(node: Node, user: bytes) -> Credentials:
    """Return `user` with the password in the URL of `node`."""
    source = "the password in the URL, in which % must be written as %25"
    return Credentials(user, node.password, source, url_hint(node, user))


def url_hint(node: Node, user: bytes) -> str:
    """Return advice if the URL's password may be meant as a user, which is how redis-py reads `redis://word@host`."""
    if node.password and not node.username and user == DEFAULT_USER:
        return ". In a URL, a single word before @ is a password; write a user as user:@host"
    return ""


def _encode(name: str, value: object) -> bytes:
    if isinstance(value, bytes):
        return value
    if not isinstance(value, str):
        raise TypeError(f"{name}: expected str or bytes, not {value.__class__.__name__}")
    # A UnicodeEncodeError would hold the value.
    if any("\ud800" <= char < "\udc80" or "\udcff" < char <= "\udfff" for char in value):
        raise ValueError(f"{name}: it is not valid Unicode")
    return value.encode("utf-8", "surrogateescape")


def parse_password(text: str, source: str) -> bytes:
    """Return a password without the whitespace around it, exactly as a node reads it. Raises ValueError."""
    password = _encode(source, text.strip().strip(INVISIBLE).strip())
    if not password:
        raise ValueError(f"{source}: it is empty")
    if b"\n" in password:
        raise ValueError(f"{source}: it has more than one line")
    if len(password) > PASSWORD_BYTES_MAX:
        raise ValueError(f"{source}: it is longer than {PASSWORD_BYTES_MAX} bytes")
    return password


def read_password_file(path: str, source: str) -> bytes:
    """Read a password file exactly as a node does. Raises ValueError.

    Messages name the option or variable `source` and not the path, which may be a password that was given by mistake.
    """
    try:
        with Path(path).open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ValueError(f"{source}: cannot read the file: {(error.strerror or '').lower()}") from None
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"{source}: it is longer than {PASSWORD_BYTES_MAX} bytes")
    if data.startswith((b"\xff\xfe", b"\xfe\xff")) or data[:200].count(0) > len(data[:200]) // 4:
        raise ValueError(f"{source}: it is saved as UTF-16; save it as UTF-8")
    text = data.decode("utf-8-sig", "surrogateescape")
    if any("\udc80" <= char <= "\udcff" for char in text):
        raise ValueError(f"{source}: it is not UTF-8 (possibly Latin-1 or Windows-1252); save it as UTF-8")
    return parse_password(text.replace("\r\n", "\n").replace("\r", "\n"), source)
