"""The erasures that have not reached every partition yet."""

from agent.documents.erasure import intents
from agent.documents.erasure.intents import Intent
from tests.documents.unit.erasure.stores import restart, run


def test_intents_survive_a_restart_and_are_found_by_subject(node):
    recorded = [Intent(subject, "key", 12.5) for subject in ("an", "ann", 'ann",', "ann2", "émile")]
    run(node, lambda: intents.record(node.store, recorded))
    node = restart(node)
    store = node.store
    assert sorted(run(node, lambda: intents.read(store))) == recorded
    for intent in recorded:
        assert run(node, lambda intent=intent: intents.read(store, intent.subject)) == [intent]


def test_a_retry_does_not_postpone_an_intent(node):
    first = Intent("ann", "key", 10.0)
    other = Intent("ann", "other", 30.0)
    run(node, lambda: intents.record(node.store, [first, first._replace(due_at=20.0), other]))
    assert sorted(run(node, lambda: intents.read(node.store, "ann"))) == [first, other]
