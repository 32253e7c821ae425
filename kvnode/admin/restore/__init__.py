"""Restoring a new cluster from archives, backups, copied data directories or the survivors of a lost quorum.

restore.py           plans a restore from its sources (../history), and restores one member under a chosen name

A whole cluster is restored through one file (restore_file.py), so that all members get the same state:

admin_host.py        writes that file (prepare.py, survivors.py, user_changes.py) and updates the node folders
server.py            applies it to one member's data (swap.py) and settings (settings_files.py)
local.py             does both for `kvnode cluster`
comparison.py        finds the writes that the restore leaves out (newer_writes.py, own_archive.py)
status_checks.py     adds the next step (unfinished.py) and archive_checks.py to `kvnode status`
dropped_members.py   finds running nodes at the addresses of former members, also for `kvnode status`
"""
