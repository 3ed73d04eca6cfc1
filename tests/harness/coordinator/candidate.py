"""A process that campaigns for leadership and keeps writing under its term.

python -m tests.harness.coordinator.candidate NAME KIND PREFIX TTL_S ENDPOINT…
"""

import asyncio
import sys
from uuid import uuid4

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store import etcd, group
from agent.fleet.coordinator.store.interfaces import Store, StoreError, TermOver

LEADER_KEY = "chief"
BEATS = "beats/"
"""Each write has a key of its own, so a listing shows them all."""


async def main(name: str, kind: str, prefix: str, ttl_s: str, *endpoints: str) -> None:
    group.TERM_TTL_S = etcd.TERM_TTL_S = float(ttl_s)
    config = CoordinatorStore(kind=kind, endpoints=endpoints, prefix=prefix)  # type: ignore[arg-type]
    store: Store = etcd.EtcdStore(config) if kind == "etcd" else group.GroupStore(endpoints, prefix, 2.0)
    while True:
        term = await store.campaign(LEADER_KEY, name)
        while True:  # even after losing leadership: the store must reject it
            try:
                await store.commit({BEATS + uuid4().hex: f"{term.number} {name}".encode()}, term=term)
                await asyncio.sleep(0.005)
            except TermOver:
                break
            except StoreError:
                await asyncio.sleep(0.05)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
