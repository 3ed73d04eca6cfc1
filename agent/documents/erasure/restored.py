"""Repeats the erasures that a restored backup lacks, when no surviving replica can bring them. All calls block."""

from typing import Final

from agent.core.replication.partitions import PARTITIONS
from agent.core.replication.roster import KnownReplica
from agent.documents.erasure import intents
from agent.documents.erasure.records import erasure_state, request_erasure
from agent.documents.store import Store

REQUEST_PREFIX: Final = "after restore "
"""Starts the idempotency key of the intents that `pilotfish backup restore` leaves."""
STEP_SUBJECTS: Final = 10


def repeat_some(store: Store, others: list[KnownReplica]) -> bool:
    """Returns whether there were any. Raises NotOwnerError until this agent has all partitions."""
    due = [intent for intent in intents.read(store) if intent.request.startswith(REQUEST_PREFIX)]
    if not due:
        return False
    replicas = dict.fromkeys(map(store.replica, range(PARTITIONS)))  # in format 1, all partitions share one
    for intent in due[:STEP_SUBJECTS]:
        for replica in replicas:
            if erasure_state(replica, intent.subject).requested_at < intent.due_at:
                request_erasure(replica, intent.subject, others, intent.request)
        store.clear_flag(intent.flag)
    return True
