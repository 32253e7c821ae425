"""`kvclient export --follow` keeps a standby: a Redis or Valkey server that equals the cluster at some seq.

exporter.py    the rounds, each of which applies the change feed up to its present end
standby.py     the server and its marker, which marker.lua guards
steps.py       turns changes into the rows that effects.lua applies
parking.py     keeps the server from expiring anything by itself
comparing.py   what `done` checks
finishing.py   makes the standby ready for an application, with finishing.lua
"""
