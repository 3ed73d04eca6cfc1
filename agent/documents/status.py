"""How this replica stands with the others: staleness, backlog, and the replicas that gossip shows but replication does not reach."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from agent.documents.replica import ERASURES, FENCES
from agent.documents.replication.core.messages import Owners
from agent.documents.replication.core.positions import Clocks, combine
from agent.documents.replication.core.roster import REACHABLE_S, KnownReplica
from agent.documents.replication.network import GossipedAgent, Network
from agent.documents.replication.streams import region_of
from agent.documents.service import DocumentService
from agent.documents.stats import SHOWN_MAX, CatchUp, PeerStatus, ReplicaStatus
from agent.documents.storage.database import READ_ONLY
from agent.documents.storage.formats import FORMAT
from agent.documents.store import JOINING, RECOVERING
from agent.documents.stored_names import InternalCollection

DISCOVERING: Final = "replicas that are still being discovered"
DISCOVERY_S: Final = 5.0
"""How long a starting replica waits for peers before it assumes that it is the only one, and a new peer may take to connect."""
LOST_AFTER_POLLS: Final = 5
"""A replica that is unreachable at this many polls in a row is not just failing over. A stall of this agent adds only one."""


class Status:
    """Reports how far the other replicas are from this one, and which are unreachable or have yet to report."""

    def __init__(self, service: DocumentService) -> None:
        self.contributors: list[Callable[[ReplicaStatus], None]] = []
        """Each adds an application's fields to the report."""
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._started = self._loop.time()
        self._silent_since: dict[str, float] = {}
        self._unreachable_polls: dict[str, int] = {}

    # -- replicas that have reported

    def backlog(self, known: KnownReplica) -> int:
        """An estimate of the changes that we hold and another replica has not confirmed."""
        service = self._service
        unconfirmed = 0
        for name, clock in combine(service.state.received).items():
            if service.config.allows(name, known.progress.region):
                held = sum(clock.seen.values())
                confirmed = known.progress.counts.get(name, 0)
                unconfirmed += max(held - confirmed, 0)
        return unconfirmed

    def staleness(self, known: KnownReplica) -> float:
        """Seconds since we last held all of another replica's writes, or since we learned of it."""
        service = self._service
        behind = [at for name, at in known.behind.items() if service.config.allows(name, service.region)]
        synced_at = min([known.synced_at, *behind]) or known.known_since
        return max(service.now() - synced_at, 0.0)

    def is_reachable(self, known: KnownReplica) -> bool:
        return known.heard_at > known.known_since and self._service.now() - known.heard_at < REACHABLE_S

    def absent_replicas(self) -> dict[str, str]:
        """By name, the lost replicas, with what an operator can do about each."""
        absent = {}
        for known in filter(self.is_lost, self._service.replicas):
            progress = known.progress
            name = progress.name if progress.region == self._service.region else known.label()
            absent[name] = f"unreachable replica: start it, or run `pilotfish documents retire {progress.replica}` if it is gone for good"
        return absent

    def is_lost(self, known: KnownReplica) -> bool:
        """Unreachable for longer than a failover takes. A replica that has reported only once is neither reachable nor lost."""
        polls = self._unreachable_polls.get(known.progress.replica, 0)
        return polls >= LOST_AFTER_POLLS and not self.is_reachable(known)

    def lost(self, collection: str) -> list[KnownReplica]:
        allows = self._service.config.allows
        return [known for known in self._service.replicas if self.is_lost(known) and allows(collection, known.progress.region)]

    def lacking_our_writes(self) -> list[KnownReplica]:
        """The reachable replicas that have not confirmed the writes of this leaving one."""
        own = self._service.state.id
        return [known for known in self._service.replicas if self.is_reachable(known) and own not in (known.progress.holds or ())]

    def staying_regions(self) -> set[str]:
        """The regions with a reachable replica that is not leaving."""
        reachable = [known.progress for known in self._service.replicas if self.is_reachable(known)]
        return {progress.region for progress in reachable if not progress.leaving}

    # -- replicas that have not

    def _silent(self) -> dict[str, GossipedAgent]:
        """The leaders that gossip shows and the roster lacks."""
        service = self._service
        if service.network is None:
            return {}
        labels = {known.label() for known in service.replicas}
        known_ids = {*service.living_ids, *service.state.replaced}
        leaders = {name: agent for name, agent in service.network.agents.items() if agent.leads}
        return {name: agent for name, agent in leaders.items() if name not in labels and agent.store.replica not in known_ids}

    def undiscovered(self, collection: str) -> list[str]:
        """Peers that may have data but have not reported yet."""
        service = self._service
        if service.network is None:
            return []
        if service.state.replicas is None or (not service.replicas and self._loop.time() - self._started < DISCOVERY_S):
            return [DISCOVERING]
        return self._unreported(collection)

    def is_sole_replica(self, collection: str) -> bool:
        """Whether no other replica is known to store the collection. A new one cannot serve before this one has heard from it."""
        service = self._service
        state = service.state
        if service.network is None:
            return True
        if state.replicas is None:
            return False
        others = [*state.replicas, *state.possibly_running]
        has_peers = any(service.config.allows(collection, known.progress.region) for known in others)
        return not has_peers and not self._unreported(collection)

    def _unreported(self, collection: str) -> list[str]:
        """The replicas and regions that gossip shows and the roster lacks."""
        service = self._service
        assert service.network is not None
        regions = service.network.regions - {known.progress.region for known in service.replicas}
        agents = [name for name, agent in self._silent().items() if not agent.store.joining and region_of(name) not in regions]
        allows = service.config.allows
        labels = [f"region {region}" for region in sorted(regions) if allows(collection, region)]
        labels += [name for name in sorted(agents) if allows(collection, region_of(name))]
        return labels

    def unsynced(self, collection: str, since: float) -> list[str]:
        """The replicas whose writes from before `since` may be missing here."""
        labels = self.undiscovered(collection)
        for known in self._service.replicas:
            is_behind = known.synced(collection) < since
            if is_behind and self._service.config.allows(collection, known.progress.region):
                labels.append(known.label())
        return labels

    def unsynced_in_any(self, since: float) -> list[str]:
        """Like `unsynced`, for all collections that this region may store."""
        service = self._service
        behind = {name for known in service.replicas for name in known.behind if service.config.allows(name, service.region)}
        return sorted({replica for name in {ERASURES, *behind} for replica in self.unsynced(name, since)})

    # -- the report

    def watch_silent(self) -> None:
        """Note how long each peer has been silent or unreachable. Call about once a second."""
        now = self._loop.time()
        self._silent_since = {name: self._silent_since.get(name, now) for name in self._silent()}
        unreachable = [known.progress.replica for known in self._service.replicas if not self.is_reachable(known)]
        self._unreachable_polls = {replica: self._unreachable_polls.get(replica, 0) + 1 for replica in unreachable}

    def peers(self) -> list[PeerStatus]:
        service = self._service
        now = self._loop.time()
        peers: list[PeerStatus] = [
            {
                "id": known.progress.replica,
                "name": known.progress.name,
                "region": known.progress.region,
                "reachable": self.is_reachable(known),
                "staleness_s": round(self.staleness(known), 3),
                "backlog": self.backlog(known),
            }
            for known in service.replicas
        ]
        for name, agent in self._silent().items():
            silent_s = now - self._silent_since.get(name, now)
            if silent_s > DISCOVERY_S:
                region, _, agent_name = name.partition("/")
                problem = "no connection to its documents port, {}:{}".format(*agent.place)
                peer: PeerStatus = {
                    "id": "",
                    "name": agent_name,
                    "region": region,
                    "reachable": False,
                    "staleness_s": round(silent_s, 3),
                    "backlog": 0,
                    "problem": problem,
                }
                peers.append(peer)
        return peers

    def _catch_up(self) -> CatchUp | None:
        """The shares of the other replicas' changes that are received and applied here. None until one has reported some."""
        service = self._service
        state = service.state
        wanted: Counter[str] = Counter()
        for known in service.replicas:
            counts = known.progress.counts
            wanted |= Counter({name: count for name, count in counts.items() if service.config.allows(name, service.region)})
        if not wanted:
            return None

        def share(partitions: Sequence[Clocks]) -> float:
            held = Counter({name: sum(clock.seen.values()) for name, clock in combine(partitions).items()})
            return round((held & wanted).total() / wanted.total(), 3)

        received = [position.received() for position in state.positions]
        return {"received": share(received), "applied": share(state.applied)}

    def report(self) -> ReplicaStatus:
        service = self._service
        state = service.state
        servers = Counter(position.server for position in state.positions)
        collections = {name for clocks in state.received for name in clocks}
        error = service.storage_error
        if not error and service.database.is_full:
            error = READ_ONLY if service.database.is_read_only else "the volume is full"
        report: ReplicaStatus = {
            "replica": state.id,
            "region": service.region,
            "storage": service.database.engine,
            "error": error,
            "replicating": state.leads,
            "collections": sorted(collections - {ERASURES, FENCES, InternalCollection.PERSONA_LAYOUT}),
            "lag_ms": service.stats.lag_p99_ms(time.time()),
            "backlog": max(map(self.backlog, service.replicas), default=0),
            "conflicts": service.stats.conflicts,
            "replicas": self.peers(),
            "format": FORMAT if state.is_open else 0,
            "joining": JOINING in state.flags,
            "recovering": RECOVERING in state.flags,
            "partitions": dict(sorted(Counter(state.owners.names).items())) if state.is_open else {},
            "servers": [servers[index] for index in range(len(service.config.servers))] if servers else [],
            "upgrade": service.migrated,
            "catch_up": self._catch_up() if JOINING in state.flags else None,
            "failures": service.stats.failures.describe(),
            "differing": service.stats.differing,
            "differences": service.stats.differences[:SHOWN_MAX],
            "qdrant_error": service.stats.qdrant_error,
        }
        if service.network is not None and state.flags.get(JOINING) == "":
            report["silent_seeds"] = service.network.silent_seeds[:SHOWN_MAX]
        for contribute in self.contributors:
            contribute(report)
        return report


def client_status(network: Network, owners: Owners) -> ReplicaStatus:
    """The status of an agent without a store."""
    unreachable = sorted(owners.addresses.keys() - network.connected)
    error = f"no connection to {', '.join(unreachable)}" if unreachable else ""
    return {
        "replica": "",
        "region": region_of(network.name),
        "storage": "none",
        "error": error if any(owners.names) else "no agent of this region serves documents",
        "replicating": False,
        "collections": [],
        "lag_ms": None,
        "backlog": 0,
        "conflicts": 0,
        "replicas": [],
        "partitions": dict(sorted(Counter(owners.names).items())),
    }
