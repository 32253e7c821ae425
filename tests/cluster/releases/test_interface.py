"""Real nodes have the released commands and INFO fields, including the fields that nodes in virtual time lack."""

from tests.support.interface.compare import breaks
from tests.support.interface.record import describe_cluster


def test_real_nodes_keep_the_released_commands_and_info_fields(shared):
    assert breaks(describe_cluster(shared)) == {}
