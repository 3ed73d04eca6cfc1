"""The services that every state API handler receives."""

import asyncio

from agent.runtime.api.server import ApiServer
from agent.state.lease_owners import LeaseOwners
from agent.state.reads import Reads
from agent.state.remote_reads import RemoteReads
from agent.state.service import Service
from agent.state.stats import StateStats
from agent.state.waits import Waits
from agent.state.watch_hub import WatchHub
from agent.state.writes import Writes


class StateContext:
    """Create it after registering the routes: `RemoteReads` indexes them."""

    def __init__(self, service: Service, server: ApiServer, agent_id: str) -> None:
        self.service = service
        self.server = server
        self.config = server.config
        self.agent_id = agent_id
        self.loop = asyncio.get_running_loop()
        self.wheel = server.wheel
        self.stats = StateStats()
        self.remote_reads = RemoteReads(service, server.router)
        self.reads = Reads(service, self.remote_reads)
        self.writes = Writes(service, self.stats)
        self.owners = LeaseOwners(service)
        self.hub = WatchHub(service, self.config, self.stats, self.wheel)
        self.waits = Waits(self.loop)
