"""The change feed (CHANGES). docs/internals/design/feed.md explains its rules.

request.py    the cursor and the options
readers.py    takes a call from its arrival to its reply
blocked.py    the calls that wait for a change
source.py     reads the log or a checkpoint into a page
page.py       turns effects into changes
scope.py      the keys that a reader sees
"""
