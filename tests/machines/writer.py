"""The application on the admin host, which keeps its power. load.py runs it there after `. operator/env.sh`.

`writer.py write PREFIX PAUSE_S` writes new keys until its input ends, and prints each one once it is acknowledged.
`writer.py missing` reads such keys, and prints those for which any member lacks the value.
"""

import os
import sys
import threading
import time
from itertools import count

from kvclient import KVClient, KVError, Timeouts, requests

CLIENTS = 4
BATCH_KEYS = 200


def value_of(key):
    return key.encode() * 20


def write(prefix, pause_s):
    with KVClient() as client:
        for key in (f"{prefix}:{number}" for number in count()):
            try:
                client.set(key, value_of(key))
            except KVError:
                time.sleep(0.1)
            else:
                os.write(1, f"{key}\n".encode())
            time.sleep(pause_s)


def missing(keys):
    with KVClient(timeouts=Timeouts(node_s=60, call_s=120, connect_s=10)) as client:
        for node in os.environ["KVCLIENT_NODES"].split(","):
            for start in range(0, len(keys), BATCH_KEYS):
                batch = keys[start : start + BATCH_KEYS]
                values = client.execute(requests.mget(batch), only=node)
                yield from (key for key, value in zip(batch, values, strict=True) if value != value_of(key))


if __name__ == "__main__":
    if sys.argv[1] == "write":
        for number in range(CLIENTS):
            threading.Thread(target=write, args=[f"{sys.argv[2]}:{number}", float(sys.argv[3])], daemon=True).start()
        sys.stdin.read()
        os._exit(0)
    print(*set(missing(sys.stdin.read().split())))
