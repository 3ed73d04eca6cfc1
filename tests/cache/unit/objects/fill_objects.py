"""Fills an object store and prints the accounted size and the real memory growth. Run by test_memory.py as a subprocess."""

import gc
import json
import os
import sys

import psutil

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.policy import resolve
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import ObjectStore
from agent.cache.objects.core.version import Version
from agent.runtime.garbage_collection import trim_heap


def main(size: int, value: int, tags: int) -> None:
    store = ObjectStore(size)
    part = store.open("profiles", resolve(NamespaceConfig()), "profiles")
    gc.collect()
    trim_heap()  # values would otherwise fill the holes that compiling the imports has left
    before = psutil.Process().memory_info().rss
    number = 0
    while not part.stats.evictions:
        number += 1
        stamp = (1_700_000_000_000 << 16) + number
        now_ms = 1_700_000_000_000 + number
        own = tuple(b"tag-%d-%d" % (each, number) for each in range(tags))
        record = Record(
            Version((("eu", stamp),), "web-1"), os.urandom(value), now_ms, now_ms + 300_001, now_ms + 600_001, 0, own, "generic"
        )
        item = Item(part, b"user:%d" % number, record, number / 7.0)
        item.head = b"%0230d" % number
        store.put(item)
    gc.collect()
    print(json.dumps({"counted": store.used_bytes, "grown": psutil.Process().memory_info().rss - before, "entries": store.count}))


main(*map(int, sys.argv[1:]))
