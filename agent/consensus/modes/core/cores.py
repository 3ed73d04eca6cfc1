"""Creates an epoch's core from the group's configuration and the epoch's batch and timeout tuning."""

from functools import partial

from msgspec.structs import replace

from agent.consensus.modes.core.epoch import BYZANTINE, EpochState, decode_epoch, epoch_error, first_term
from agent.consensus.modes.core.initial_state import LED, RESTARTED, Make
from agent.consensus.modes.core.signing import KeysOf, context_of
from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.core import Pbft
from agent.consensus.pbft.normal_case import Acceptable, accept_all
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.context import Rng
from agent.consensus.raft.core import Raft
from agent.consensus.replica.io import Replica
from agent.consensus.replica.log import Recovered


def raft_for(config: RaftConfig, state: EpochState) -> RaftConfig:
    tuning = state.tuning
    if tuning.batch_bytes:
        config = replace(config, max_batch_bytes=tuning.batch_bytes)
    if tuning.election_ms:
        election_s = tuning.election_ms / 1000.0
        config = replace(config, election_s=election_s, heartbeat_s=min(config.heartbeat_s, election_s / 5))
    return config


def pbft_for(config: PbftConfig, group: bytes, state: EpochState) -> PbftConfig:
    config = replace(config, context=context_of(group, state), epoch=state.number, first_term=first_term(state) + 1)
    tuning = state.tuning
    if tuning.batch_bytes:
        config = replace(config, max_batch_bytes=min(tuning.batch_bytes, config.max_batch_bytes))
    if tuning.election_ms:
        config = replace(config, request_timeout_s=2 * tuning.election_ms / 1000.0)
    return config


def ends(state: EpochState, data: bytes) -> bool:
    """Whether the command ends this epoch."""
    epoch = decode_epoch(data)
    return epoch is not None and not epoch.close and not epoch_error(epoch, state, state.members)


def maker(
    me: int,
    group: bytes,
    raft: RaftConfig,
    pbft: PbftConfig,
    random: Rng,
    keys_of: KeysOf | None,
    acceptable: Acceptable = accept_all,
) -> Make:
    """Return a core factory. Without `keys_of`, it raises ValueError for Byzantine epochs."""

    def make(state: EpochState, recovered: Recovered, now: float, blank: bool, how: int) -> Replica:
        core: Replica
        if state.mode == BYZANTINE:
            if keys_of is None:
                raise ValueError("a Byzantine epoch begins, and this member has no keys")
            keys = keys_of(state)
            config = pbft_for(pbft, group, state)
            core = Pbft(
                me,
                config,
                state.members,
                recovered,
                keys.sign,
                keys.verify,
                acceptable=acceptable,
                nonce=int(random.random() * (1 << 40)),
                blank=blank,
                ends=partial(ends, state),
            )
        else:
            core = Raft(me, raft_for(raft, state), random, recovered, now)
            if how != RESTARTED:
                core.begin_epoch(how == LED)
        return core

    return make
