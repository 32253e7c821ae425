"""Reads the change feed of the in-process cluster."""


def now(client):
    cursor, changes = client.ask("CHANGES $")
    assert changes == []
    return cursor.decode()


def texts(changes):
    """Shorten each change to its verb, key and arguments."""
    words = [[word for word in change[3:] if word is not None] for change in changes]
    return [" ".join(word.decode() if isinstance(word, bytes) else str(word) for word in each) for each in words]


def page(client, cursor, options=""):
    reply = client.ask(f"CHANGES {cursor} {options}")
    assert isinstance(reply, list), reply
    return reply[0].decode(), reply[1]


def pages(clients, cursor, options=""):
    """Return the changes of each page until the cursor stands still. The clients take turns."""
    found = []
    while True:
        next_cursor, changes = page(clients[len(found) % len(clients)], cursor, options)
        if next_cursor == cursor:
            assert changes == []
            return found
        cursor = next_cursor
        found.append(changes)


def read(client, cursor, options=""):
    return [text for changes in pages([client], cursor, options) for text in texts(changes)]


def write(cluster, *requests):
    client = cluster.client(cluster.leader).send(*requests)
    cluster.settle()
    replies = client.take()
    assert len(replies) == len(requests)
    assert not [reply for reply in replies if isinstance(reply, str)]


def checkpoint(cluster):
    write(cluster, "BGSAVE")
    cluster.run(300)
    return cluster[cluster.leader].checkpoints.seq


def compact(cluster):
    """With `retain_bytes=0`, delete the whole present log and its checkpoints."""
    for _ in range(2):
        write(cluster, "INCR filler")
        checkpoint(cluster)
