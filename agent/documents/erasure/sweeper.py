"""Continues the deletions and erasures that were too large for one transaction. All calls block."""

from collections.abc import Callable
from functools import partial

from agent.documents.erasure import deletion, removal
from agent.documents.store import Store
from agent.documents.stored_names import SubjectPrefix


def step(store: Store) -> None:
    """A job of a fresh write batch. It chooses at random, so that a long or failing removal holds up no other."""
    steps: list[Callable[[], None]] = []
    for key in store.find_by_subject(SubjectPrefix.DELETING, SubjectPrefix.DELETING):
        steps.append(partial(deletion.step, store.replica(key.partition), key))
    for replica in store.replicas():
        if not replica.is_merging:
            steps += [partial(removal.resume, replica, subject) for subject in replica.erasing]
    if steps:
        store.environment.random.choice(steps)()
    else:
        store.has_removals = any(replica.is_merging for replica in store.replicas())
