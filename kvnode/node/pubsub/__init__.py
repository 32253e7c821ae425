"""Publish and subscribe. PUBLISH is a log entry (store/commands/publish.py), so all nodes deliver in one order.

subscriptions  this node's subscribers, and the delivery of applied messages to them
counts         the number of subscribers in the whole cluster, for the replies to PUBLISH and PUBSUB
patterns       finds the patterns that match a channel
order          the place of a subscriber's commands among the messages
"""
