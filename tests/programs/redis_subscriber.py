"""Subscribes with redis-py, which resubscribes by itself. test_lost_quorum.py describes the arguments and output."""

import sys
import time

import redis

subscription = redis.Redis(sys.argv[1], int(sys.argv[2])).pubsub(ignore_subscribe_messages=True)
subscription.subscribe("news")
while True:
    try:
        for message in subscription.listen():
            print("heard", message["data"].decode(), flush=True)
    except (redis.ConnectionError, redis.TimeoutError):  # An application needs this with Redis too.
        time.sleep(0.1)
