"""Run the example in CHANGES.md as it is written. Only the port differs."""

from tests.support.cluster.manual import blocks


def test_the_python_example_prints_what_its_comment_says(shared, node, capsys):
    (example,) = blocks("docs/use/CHANGES.md", "python")
    names = {}
    exec(example.replace("port=3000", f"host={shared.host!r}, port={shared.client_ports[node]}"), names)
    names["client"].close()
    assert capsys.readouterr().out == example.rpartition("# ")[2]
