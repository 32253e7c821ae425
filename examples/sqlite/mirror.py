"""Keep the SQLite table `strings` equal to the strings whose keys start with a prefix."""

import argparse
import os
import re
import sqlite3
import sys
import time

from kvclient import Change, ChangePage, Compacted, Diverged, KVClient, KVError, NotApplied, Unknown

SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS strings (key BLOB PRIMARY KEY, value BLOB NOT NULL, expires_ms INTEGER);
    CREATE TABLE IF NOT EXISTS position (id INTEGER PRIMARY KEY, prefix BLOB, db INTEGER, cursor TEXT);
    -- These keys were read from the cluster, so their rows may already include changes up to this seq and cursor.
    CREATE TABLE IF NOT EXISTS ahead (key BLOB PRIMARY KEY, seq INTEGER, cursor TEXT);
"""
COLLECTION_VERBS = re.compile("[HLXZ].*|RPUSH|RPOP|SADD|SREM")


def apply(sql: sqlite3.Connection, change: Change) -> bool:
    """Apply a change of one key, or return False if the key must be read instead."""
    row = sql.execute("SELECT value, expires_ms FROM strings WHERE key = ?", [change.key]).fetchone()
    value, expires_ms = row or (None, None)
    match change.verb, *change.args:
        case "SET", new:
            value, expires_ms = new, None
        case "UPD", new if row:
            value = new
        case "APPEND", tail:
            value += tail
        case "SETRANGE", offset, part:
            old = (value or b"").ljust(offset, b"\0")
            value = old[:offset] + part + old[offset + len(part) :]
        case "EXPIREAT", ms:
            expires_ms = ms
        case ["PERSIST"]:
            expires_ms = None
        case "RENAME", target:
            store(sql, target, value, expires_ms)
            value = None
        case verb, *_ if verb == "DEL" or COLLECTION_VERBS.fullmatch(verb):
            value = None
        case _:  # RELOAD, or a verb of a later release
            return False
    store(sql, change.key, value, expires_ms)
    return True


def store(sql: sqlite3.Connection, key: bytes, value: object, expires_ms: int | None) -> None:
    if isinstance(value, bytes):
        sql.execute("REPLACE INTO strings VALUES (?, ?, ?)", [key, value, expires_ms])
    else:  # The key is missing or has another type.
        sql.execute("DELETE FROM strings WHERE key = ?", [key])


def apply_page(sql: sqlite3.Connection, client: KVClient, page: ChangePage) -> None:
    ahead, stale = dict(sql.execute("SELECT key, seq FROM ahead")), set()
    for change in page.changes:
        if change.verb == "FLUSHALL" or (change.verb == "FLUSHDB" and change.db == client.db):
            sql.execute("DELETE FROM strings")
            sql.execute("DELETE FROM ahead")
            ahead, stale = {}, set()
        elif change.key is not None and change.db == client.db:
            keys = [change.key, *change.args] if change.verb == "RENAME" else [change.key]
            if any(key in stale or change.seq <= ahead.get(key, 0) for key in keys) or not apply(sql, change):
                stale.update(keys)
    for (cursor,) in sql.execute("SELECT cursor FROM ahead ORDER BY seq DESC LIMIT 1").fetchall():
        next(client.changes(cursor=cursor, follow=False, count=1, keys_only=True))  # A restore may have undone a read.
    for key in stale:
        value, expires_ms = client.pipeline().get(key).command("PEXPIRETIME", key).execute()
        store(sql, key, value, expires_ms if expires_ms >= 0 else None)
        now = client.changes().cursor
        sql.execute("REPLACE INTO ahead VALUES (?, ?, ?)", [key, int(now.partition("-")[0]), now])
    sql.execute("DELETE FROM ahead WHERE seq <= ?", [page.seq])


def mirror(sql: sqlite3.Connection, client: KVClient, prefix: bytes, follow: bool) -> None:
    sql.executescript(SCHEMA)
    while True:
        row = sql.execute("SELECT cursor FROM position WHERE prefix = ? AND db = ?", [prefix, client.db]).fetchone()
        try:
            if client.db:
                client.command("SELECT", client.db)  # This fails if there is no such database.
            for page in client.changes(prefix, cursor=row[0] if row else "0", follow=follow):
                apply_page(sql, client, page)
                sql.execute("REPLACE INTO position VALUES (1, ?, ?, ?)", [prefix, client.db, page.cursor])
                if page.seq:  # Queries never see a partial snapshot.
                    sql.commit()
            return
        except (Compacted, Diverged) as error:
            print(f"Copying all keys again: {error}", file=sys.stderr)
            sql.rollback()
            sql.execute("DELETE FROM position")
        except (NotApplied, Unknown) as error:
            if type(error) not in (NotApplied, Unknown) or not follow:  # Waiting cannot fix a password or a permission.
                raise
            print(f"Retrying: {error}", file=sys.stderr)
            sql.rollback()
            time.sleep(1)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", help="the SQLite database")
    parser.add_argument("prefix", type=os.fsencode, help="the start of the keys, such as user:")
    parser.add_argument("--once", action="store_true", help="exit after catching up")
    given = parser.parse_args()
    if given.prefix.endswith(b"*"):
        parser.error("the prefix is the start of a key, not a pattern; omit the *")
    try:
        with KVClient() as client:
            mirror(sqlite3.connect(given.file), client, given.prefix, follow=not given.once)
    except KVError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
