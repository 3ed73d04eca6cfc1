"""The services that every state API handler receives."""

import asyncio

from agent.consensus.state.clock import MachineClock
from agent.consensus.state.lease_owners import LeaseOwners
from agent.consensus.state.outages import Outages
from agent.consensus.state.reads import Reads
from agent.consensus.state.remote_reads import RemoteReads
from agent.consensus.state.remote_watches import RemoteWatchHub
from agent.consensus.state.service import Service
from agent.consensus.state.stats import StateStats
from agent.consensus.state.topics import Topics
from agent.consensus.state.waits import Waits
from agent.consensus.state.watch_hub import Hub, WatchHub
from agent.consensus.state.writes import Writes
from agent.runtime.api.server import ApiServer


class StateContext:
    """`reads`, `hub` and `waits` work alike with and without a local replica."""

    def __init__(self, service: Service, server: ApiServer, agent_id: str) -> None:
        self.service = service
        self.server = server
        self.config = server.config
        self.agent_id = agent_id
        self.loop = asyncio.get_running_loop()
        self.wheel = server.wheel
        self.stats = StateStats()
        self.clock = MachineClock()
        self.remote_reads = RemoteReads(service)
        self.reads = Reads(service, self.remote_reads)
        self.writes = Writes(service, self.stats)
        self.owners = LeaseOwners(service)
        self.local_hub = WatchHub(service, self.config, self.stats)
        self.hub: Hub = RemoteWatchHub(self.remote_reads, self.stats) if service.client_only else self.local_hub
        self.topics = Topics()
        self.waits = Waits(service, self.topics, self.remote_reads)
        self.outages = Outages(service)

    @property
    def has_room_for_watch(self) -> bool:
        return self.stats.watches < self.config.watches_max
