"""Selects the configured storage backend."""

from time import time

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.interfaces import Store


def is_external(config: CoordinatorStore) -> bool:
    """Whether the data lives outside the coordinator's own process and consensus group."""
    return config.kind != "memory" and bool(config.endpoints)


def make_store(config: CoordinatorStore, own_api: str, own_token: str = "") -> Store:
    """`own_api` is the address of this process's state API. Raises OSError."""
    if config.kind == "etcd":
        from agent.fleet.coordinator.store.etcd import EtcdStore

        return EtcdStore(config)
    if config.kind == "group":
        from agent.fleet.coordinator.store.group import GroupStore
        from pilotfish import Credentials

        if not config.endpoints:
            return GroupStore((own_api,), config.prefix, config.timeout, Credentials(token=own_token))
        credentials = Credentials(token_file=config.token_file, ca=config.authorities) if config.token_file else None
        return GroupStore(config.endpoints, config.prefix, config.timeout, credentials)
    from agent.fleet.coordinator.store.memory import MemoryStore

    return MemoryStore(terms_after=int(time()))
