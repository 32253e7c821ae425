"""Each event of the server log is defined once, in kvnode/log_events.py."""

import re
from pathlib import Path

from kvnode import log_events

EVENTS = {name: text for name, text in vars(log_events).items() if name.isupper()}
SOURCE = "".join(
    path.read_text("utf-8")
    for path in Path(log_events.__file__).parent.rglob("*.py")
    if "reports" not in path.parts[-2:]
)


def test_every_event_is_logged_somewhere():
    assert set(re.findall(r"log_events\.([A-Z_]+)", SOURCE)) == set(EVENTS)


def test_no_two_events_have_the_same_text():
    assert len(set(EVENTS.values())) == len(EVENTS)


def test_no_event_is_logged_as_a_literal():
    assert re.findall(r'(?:log_event\(\s*"\w+",|logger\.(?:debug|info|warning|error)\()\s*".*', SOURCE) == []
