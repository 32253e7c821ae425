"""Chooses the destination of each lost key, and writes it.

triage.py       sends each key to the plan, to a branch or nowhere
stages.py       sorts the keys into the order of writing
celery.py       leaves out the tasks of Celery that have finished since a flush
conflicts.py    what the log cannot settle
choice.py       what the operator has decided about that
for_branch.py   saves the keys that are sent to a branch

plan.py         compares the rest with the cluster (differences.py), and saves the steps
writer.py       writes each step at most once
merging.py      the commands that add elements to a live hash, set, sorted set or list
streams.py      adds entries to a live stream
afterwards.py   finds what clients did between the preview and the writes
"""
