"""The states of a pending reply."""

import pytest

from kvnode.invariant import InvariantError
from kvnode.net.requests import Requests
from kvnode.node.sessions.session import ClientSession, PendingReply

GET = [b"GET", b"k"]
STEPS = {
    "hold": PendingReply.hold,
    "complete": lambda pending: pending.complete([b"+OK\r\n"]),
    "cancel": PendingReply.cancel,
    "take": PendingReply.take,
}


def started(session=None):
    session = session or ClientSession(1, "", Requests(), 0)
    session.pending_replies.append(PendingReply(session, [GET], 5_000))
    return session.pending_replies[-1]


def test_a_reply_is_ready_after_its_last_condition():
    pending = started()
    pending.hold()
    assert (pending.satisfy(), pending.session.next_ready()) == (False, None)
    assert (pending.satisfy(), pending.session.next_ready()) == (True, pending)


def test_a_ready_reply_waits_for_earlier_ones():
    second = started(started().session)
    assert second.satisfy()
    assert second.session.next_ready() is None
    with pytest.raises(InvariantError):
        second.take()


@pytest.mark.parametrize("step", ["complete", "cancel"])
def test_a_late_condition_is_ignored(step):
    pending = started()
    STEPS[step](pending)
    assert not pending.satisfy()


def test_canceled_commands_return_with_their_deadline():
    pending = started()
    pending.cancel()
    session = pending.session
    assert (session.pending_replies, session.batch.commands, session.batch.deadline_ms) == ([], [GET], 5_000)


@pytest.mark.parametrize(
    "steps", ["take", "complete complete", "complete hold", "cancel complete", "cancel cancel", "complete take cancel"]
)
def test_a_forbidden_step_breaks_an_invariant(steps):
    pending = started()
    *allowed, forbidden = steps.split()
    for step in allowed:
        STEPS[step](pending)
    with pytest.raises(InvariantError):
        STEPS[forbidden](pending)
