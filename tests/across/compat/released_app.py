"""An application that uses replicated state and objects. Arguments: the agent's API address and admin address."""

import contextlib
import itertools
import sys

from pilotfish import CompareFailed, Locked, Sidecar

with Sidecar(*sys.argv[1:], timeout_s=60) as sidecar:
    created = sidecar.kv.put("user/1", b"\x00\xfe")
    assert [item.value for item in sidecar.kv.scan("user/")] == [b"\x00\xfe"]
    assert sidecar.kv.cas("user/1", "ada", expect=b"\x00\xfe")
    with contextlib.suppress(CompareFailed):
        sidecar.kv.put("user/1", "late", if_revision=created.revision)
    assert sidecar.kv.get("user/1").text == "ada"
    with sidecar.leases.grant(60) as lease:
        sidecar.kv.put("user/2", "guest", lease=lease.id)
    with sidecar.kv.watch("user/", after=created.revision) as watch:
        events = [(event.kind, event.item.key) for event in itertools.islice(watch, 3)]
    assert events == [("put", b"user/1"), ("put", b"user/2"), ("delete", b"user/2")]

    with sidecar.lock("job", ttl_s=60) as first, contextlib.suppress(Locked):
        sidecar.lock("job", wait_s=0).acquire()
        raise AssertionError("the lock was granted twice")
    with sidecar.lock("job", ttl_s=60) as second:
        assert second.token > first.token
    with sidecar.election("indexer", ttl_s=60).campaign("host-1"), sidecar.barrier("start", 1, ttl_s=60):
        assert sidecar.election("indexer").leader().value == "host-1"
    assert sidecar.counter("visits").add(2) == 2

    profiles = sidecar.objects.namespace("profiles")
    assert profiles.get_or_load("ada", lambda: {"age": 36}, timeout_s=60) == profiles.get("ada").value == {"age": 36}
    sidecar.cache.purge(everything=True)
    assert sidecar.cache.stats()["entries"] == 0
    assert len(sidecar.cluster.members()) == 1
print("ok")
