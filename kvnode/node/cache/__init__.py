"""The keys that the operator has declared as cache. node/service/eviction.py evicts them.

rules.py    Which keys a declaration covers
hand.py     The order in which eviction visits them
pool.py     The best keys to evict in a sample of the whole cache
sizes.py    An estimate of their memory
cache.py    The declaration in this node's log, and what INFO says about it
"""
