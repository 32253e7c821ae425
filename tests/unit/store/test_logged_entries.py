"""Commands are logged under the operation names that users of `inspect-log --verb` search for."""

import pytest

from kvnode.store.types.strings import IN_PLACE_BYTES
from tests.support.leader import Leader


@pytest.mark.parametrize("old_value", [b"a", b"a" * 2 * IN_PLACE_BYTES], ids=["short", "long"])
@pytest.mark.parametrize("expiry", [(), ("PXAT", "5000")], ids=["persistent", "expiring"])
@pytest.mark.parametrize("command", [("UPD", b"k", b"b"), ("APPEND", b"k", b"")], ids=["UPD", "empty APPEND"])
def test_command_is_logged_under_its_own_name(command, expiry, old_value):
    leader = Leader()
    leader.ask("SET", "k", old_value, *expiry)
    leader.commit()

    leader.ask(*command)
    assert leader.log() == [command]
    leader.roll_back()
    assert leader.ask("GET", "k") == old_value

    leader.ask(*command)
    assert leader.commit() == [command]
    assert leader.follower.lookup(b"k") == (b"b" if command[0] == "UPD" else old_value)
    assert leader.ask("PEXPIRETIME", "k") == (5000 if expiry else -1)


def test_counters_are_logged_as_set():
    leader = Leader()
    leader.ask("INCR", "n")
    leader.ask("INCR", "n")
    assert leader.commit() == [("SET", b"n", b"1"), ("SET", b"n", b"2")]
