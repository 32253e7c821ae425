"""What `kvnode member remove` says about the history that ends with a member."""

import re

from kvnode.admin.members.history import ended_history
from tests.support.cli.views import node_info
from tests.support.small_cluster import led_by


def test_exactly_the_named_cursors_end_with_the_last_member_that_has_them():
    cluster = led_by("A", "AB", retain_bytes=0)
    client, cursors = cluster.client("A"), {}
    for request in ["INCR n", "INCR n", "BGSAVE"] * 3:
        client.ask(request)
        cluster.run(200)
        cursors[cluster["A"].raft.commit_seq] = client.ask("CHANGES $")[0]
    cluster.add_member("C")
    infos = {id: node_info(cluster, id) for id in "ABC"}
    assert ended_history(infos, "B") == "The removal of B ends no restore points or CHANGES cursors."
    del infos["B"]

    def served(id):
        replies = {seq: cluster.client(id).wait_for([b"CHANGES", cursor]) for seq, cursor in cursors.items()}
        return {seq for seq, reply in replies.items() if isinstance(reply, list)}

    first, last = map(int, re.search(r"cursors from seq (\d+) to (\d+)", ended_history(infos, "A")).groups())
    assert served("A") - served("C") == set(range(first, last + 1))
    del infos["A"]
    assert f"Restore points before seq {last + 1} " in ended_history(infos, "A")
    assert f"cursors before seq {last + 1}," in ended_history(infos, "A")
