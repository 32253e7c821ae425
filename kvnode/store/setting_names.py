"""The names in SETTING entries. From cluster version 4 on, a name can have a prefix that ends with a colon."""

from collections.abc import Mapping
from typing import Final

USER: Final = b"user:"
"""A user's name follows. The value holds the user's rules, with password hashes."""
CONFIG: Final = b"config:"
"""A setting's name follows. The value starts with `=`, so that an empty string is no deletion."""
CACHE_DECLARATIONS: Final = (b"config:cache_keys", b"config:cache_databases", b"config:maxmemory_policy")
CLAIMS: Final = b"archive:claims"
"""The value holds the claims of the last CLAIMS_MAX archived terms (node/commands/archive_claims.py)."""
CLAIMS_MAX: Final = 64


def is_deletion(name: bytes, value: bytes) -> bool:
    """Safety: A name without a prefix keeps its empty value, because members compare checkpoints with release 0.4.0."""
    return not value and b":" in name


def config_entry(name: str, value: str | None) -> tuple[str, bytes, bytes]:
    """Return the entry that sets a cluster setting, or deletes it if the value is None."""
    return "SETTING", CONFIG + name.encode(), b"" if value is None else b"=" + value.encode()


def config_in(settings: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the cluster settings among a keyspace's `settings`, sorted by name."""
    found = sorted((name.removeprefix(CONFIG), settings[name][1:]) for name in settings if name.startswith(CONFIG))
    return {name.decode(errors="replace"): value.decode(errors="replace") for name, value in found}


def parse_claims(value: bytes) -> dict[int, int]:
    """Return the checksum of each claimed term."""
    pairs = [word.split(b":") for word in value.split()]
    return {int(term): int(checksum, 16) for term, checksum in pairs}


def format_claims(claims: Mapping[int, int]) -> bytes:
    return " ".join(f"{term}:{checksum:08x}" for term, checksum in claims.items()).encode()
