"""The behavior that every store of the archive must have."""


def check_store(store):
    """`store` must be empty."""
    assert (store.folders(), dict(store.objects("a/log")), store.read("a/log/1")) == ([], {}, None)
    for name in ("a/log/2", "a/log/1", "a/log/30", "a/log/deeper/4", "a/logs/5", "b/6", "top"):
        assert store.create(name, name.encode())
    assert not store.create("a/log/1", b"other")
    assert store.read("a/log/1") == b"a/log/1"
    assert store.folders() == ["a", "b"]
    assert dict(store.objects("")) == {"top": 3}
    assert list(store.objects("a/log")) == [("1", 7), ("2", 7), ("30", 8)]
    assert dict(store.objects("a/log", after="2")) == dict(store.objects("a/log", after="3")) == {"30": 8}
    store.delete([])
    store.delete(["a/log/1", "a/log/absent", "absent/1", "a/log/30"])
    assert dict(store.objects("a/log")) == {"2": 7}
