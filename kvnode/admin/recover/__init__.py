"""Brings keys and elements back into a running cluster.

recovery.py     the steps of `kvnode recover`
folder.py       keeps saved logs, plans and jobs, so that a recovery can be continued

Finding the mistake:
selection.py    the keys and entries that the operator selects
removals.py     tells what an entry removes
deletions.py    lists the flushes and deletions in a log
sketch.py       the little that this list needs to know about each key
history.py      finds the requested point in a source

Working out what is lost:
timeline.py     sorts the log after the point by key
undo.py         replays each key, and collects what the undone entries removed
list_replay.py  does that for a list, whose elements have no names
loss.py         the removed elements of one key
earlier.py      what earlier recoveries have written

Writing it:
plan.py         chooses what to write, and in which order
differences.py  compares old values with the cluster's
job_data.py     recognizes the queues whose jobs' data is not written
bullmq.py       the rules for BullMQ's queues
celery.py       leaves out the tasks of Celery that have finished since a flush
rq.py           finds the recovered jobs of RQ that are in no queue
for_branch.py   saves the queues and streams that cannot return
frames.py       the format of plans and other private files
values.py       converts a key's entries into a command, or into the pieces of an import
merging.py      the commands that add elements to a live hash, set, sorted set or list
streams.py      adds entries to a live stream
markers.py      the keys that record a recovery's progress
feed.py         asks the change feed about later flushes and recoveries
writer.py       writes each step of a plan at most once
"""
