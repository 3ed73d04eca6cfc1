"""Encodes locks and elections as JSON."""

from itertools import islice
from typing import Final

from agent.consensus.machine.locks import LockState
from agent.consensus.machine.machine import Machine
from agent.consensus.state.responses import Claimant, Election, Holder, Lock
from agent.runtime.api.json_bytes import name_json, value_json

WAITERS_LISTED_MAX: Final = 100


def holder_json(lock: LockState | None) -> Holder | None:
    if lock is None:
        return None
    lease, owner = lock.holder
    return {"lease": lease, "owner": owner, "token": lock.token, **value_json(lock.value)}


def lock_json(machine: Machine, name: bytes) -> Lock:
    lock = machine.locks.table.get(name)
    waiting = lock.waiting if lock is not None else {}
    waiters: list[Claimant] = [{"lease": lease, "owner": owner} for lease, owner in islice(waiting, WAITERS_LISTED_MAX)]
    return {**name_json(name), "holder": holder_json(lock), "waiters": waiters, "waiting": len(waiting)}


def election_json(machine: Machine, name: bytes) -> Election:
    lock = machine.elections.table.get(name)
    return {**name_json(name), "leader": holder_json(lock), "candidates": len(lock.waiting) if lock else 0}
