"""Run the examples in CHANGES.md and CHANGE_FEED.md as they are written. Only the port differs."""

from tests.support.cluster.manual import blocks, section_blocks


def test_the_python_examples_print_what_their_comments_say(shared, node, capsys):
    names = {}
    for example in section_blocks("From any client", "python") + blocks("docs/reference/CHANGE_FEED.md", "python"):
        exec(example.replace("port=3000", f"host={shared.host!r}, port={shared.client_ports[node]}"), names)
        assert capsys.readouterr().out == example.rpartition("# ")[2]
    with names["client"] as client:
        client.delete("user:1")
        assert [change[3] for change in client.execute_command("CHANGES", names["cursor"])[1]] == [b"DEL"]
