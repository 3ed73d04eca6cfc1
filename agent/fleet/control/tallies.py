"""Starts and stops the counts that a rollout's analysis asks for."""

import msgspec

from agent.core.tally import Tally, Thresholds, owners_of
from agent.proxy.datapath import DataPath
from agent.proxy.routing.config import balancing_key


class Tallies:
    def __init__(self, path: DataPath) -> None:
        self._path = path
        self._wanted: dict[str, Thresholds] = {}
        self._tallies: dict[str, Tally] = {}

    def on_thresholds(self, document: bytes) -> None:
        self._wanted = msgspec.json.decode(document, type=dict[str, Thresholds])
        self._install()

    def report(self) -> dict[str, Tally]:
        """Build the `tallies` report section."""
        self._install()  # a reload or discovery may have added a service
        return self._tallies

    def _install(self) -> None:
        path = self._path
        wanted = {name: thresholds for name, thresholds in self._wanted.items() if name in path.clusters}
        if path.owned_shards is not None and (own := self._wanted.get(owners_of(path.owned_shards.shards.name))):
            wanted["application"] = own
        for name in self._tallies.keys() - wanted.keys():
            del self._tallies[name]
            if name in path.counters:
                path.counters[name].tally = None
        for name, thresholds in wanted.items():
            if name not in self._tallies or self._tallies[name].thresholds != thresholds:
                self._tallies[name] = Tally(thresholds)
            counters = path.service_counters(name)
            counters.tally = self._tallies[name]
            counters.tallied_by = thresholds.sticky or balancing_key(path.clusters[name].service)
