"""CHANGES, which node/feed/ serves."""

from __future__ import annotations

from kvnode.node.commands.connection import LATER
from kvnode.node.commands.host import NodeHost
from kvnode.node.feed.request import FeedRequest
from kvnode.node.sessions.session import Session
from kvnode.reply import Reply
from kvnode.store.execution.spec import Command, command


@command(
    "CHANGES cursor [PREFIX prefix] [COUNT count:int] [BLOCK milliseconds:int] [KEYSONLY]",
    "session sets_mode retryable @read @dangerous",  # It waits for earlier writes, and shows deleted values.
    "Return the next cursor and the committed changes after a cursor: 0 starts with a snapshot, and $ starts now",
    complexity="O(N) for N examined changes",
)
def changes(host: NodeHost, session: Session, args: Command) -> Reply:
    host.readers.start(session.pending_replies[-1], FeedRequest(args))
    return LATER
