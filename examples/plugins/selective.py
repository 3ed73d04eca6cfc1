"""Stores what lives long enough to be worth it, and nothing with a session in its URL."""

from msgspec import Struct

from agent.hooks import CacheStoreView, Duration, Plugin


class Config(Struct, frozen=True, forbid_unknown_fields=True):
    ttl_min: Duration = 5.0


class Selective(Plugin):
    Config = Config

    def on_cache_store(self, store: CacheStoreView) -> bool:
        return store.ttl_s >= self.config.ttl_min and "session=" not in store.target
