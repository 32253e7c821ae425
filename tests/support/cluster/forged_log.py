"""Makes the log of a stopped node diverge while its checksum chain stays valid."""

from __future__ import annotations

from pathlib import Path

from kvnode.log.identity import cluster_id
from kvnode.log.record import Record, encode
from kvnode.log.recovery import open_log


def forge(data: Path, id: str, ids: tuple[str, ...], seq: int) -> None:
    """Change the value of the first SET at or after `seq`."""
    records: list[Record] = []
    log = open_log(data, cluster_id=cluster_id(ids), node_id=id, members=ids, on_record=records.append).log
    made: list[Record] = []
    is_forged = False
    for record in records:
        entries = [list(entry) for entry in record.entries]
        place = next((k for k, entry in enumerate(entries) if entry[0] == "SET" and record.first_seq + k >= seq), None)
        if place is not None and not is_forged:
            entries[place][2] = b"forged"
            is_forged = True
        prev = made[-1].checksum if made else 0
        made.append(encode(prev, record.first_seq, record.term, record.time_ms, record.commit_seq, entries))
    assert is_forged
    log.truncate(0)
    log.append(made)
    log.close()
