"""Finds what fills the memory and which queues back up, for USAGE, the live page and the metrics.

usage.py       Schedules the work, which starts only when somebody asks
census.py      Visits every key, to find the largest keys, the queues and the longest lists, and to take a sample
prefixes.py    Groups that sample by prefix
libraries.py   Recognizes the queues of the known job libraries
backlog.py     Follows the depth of one queue
headcount.py   Counts the workers at all members
report.py      Builds the report, with the names that its viewer may see
"""
