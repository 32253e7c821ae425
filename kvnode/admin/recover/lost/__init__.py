"""Works out what is lost, from the log alone. Start with undo.py.

timeline.py     sorts the log after the point by key
undo.py         replays each key, collects what the undone entries removed, and lets later writes win
list_replay.py  does that for a list, whose elements have no names
loss.py         the removed elements of one key
earlier.py      what earlier recoveries have written

How the keys depend on each other, in any application:
counters.py     the counters that have started again
named_keys.py   the keys that the elements of a queue name
job_data.py     the queues that must wait, because their data was refused or needs a merge
dropped.py      the keys whose ids have left their queues
lookalikes.py   the undone entries that may be the application's own
scanning.py     reads the entries around the mistake for these

What key names add to that:
bullmq.py       the queues of BullMQ and Bull whose ids collide
pauses.py       the queues that a purge has paused
"""
