"""Factories for simulated consensus cores, with short timeouts to keep runs brief."""

from random import Random

from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.raft.wire import decode, encode
from agent.consensus.replica.log import Recovered
from tests.simulators.consensus.run import Core

RAFT_FAST = RaftConfig(
    heartbeat_s=0.04,
    election_s=0.25,
    snapshot_retry_s=0.2,
    snapshot_chunk_bytes=512,
    margin_entries=8,
    promotion_timeout_s=2.0,
    disk_slow_s=0.15,
    priority_settle_s=0.5,
    max_batch_bytes=2048,
    max_inflight=4,
)
"""Limits are small too, so that runs reach them."""


def raft(config: RaftConfig = RAFT_FAST) -> Core:
    def make(me: int, random: Random, recovered: Recovered, now: float) -> Raft:
        return Raft(me, config, random, recovered, now)

    return Core("raft", make, encode, decode)
