"""The warning about a `maxmemory` that a member's machine does not have."""


def test_maxmemory_above_a_machines_memory_is_reported_when_it_is_set_and_by_status(tools, monkeypatch):
    for id, gib in ("B", 2), ("C", 4):  # Like an earlier release, A does not report its memory.
        monkeypatch.setattr(tools.cluster[id].status, "_machine_memory", lambda gib=gib: gib << 30)
    for command in "config set maxmemory 3GiB", "status":
        assert "or container of B (3,072.0 MiB > 2,048.0 MiB), so" in " ".join(tools.run(command).split())
    for command in "config set maxmemory 2GiB", "status":
        assert "container" not in tools.run(command)
