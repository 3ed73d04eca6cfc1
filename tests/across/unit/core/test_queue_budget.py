"""Queues share one budget, and only the longest ones refuse entries."""

from dataclasses import dataclass

from agent.core.queue_budget import MIB, QueueBudget


@dataclass(eq=False)
class Queue:
    queued_bytes: int = 0


def fill(budget, *queues):
    while growing := [queue for queue in queues if not budget.is_full(queue)]:
        for queue in growing:
            queue.queued_bytes += MIB
    return [queue.queued_bytes // MIB for queue in queues]


def test_receivers_that_fail_together_share_the_limit():
    budget = QueueBudget(0)
    budget.follow(256 * MIB)
    assert fill(budget, *(Queue() for _ in range(8))) == [4] * 8


def test_a_full_queue_leaves_another_its_share_and_a_drained_one_frees_its_room():
    budget, first, second = QueueBudget(32 * MIB), Queue(), Queue()
    assert fill(budget, first) == [32]
    assert fill(budget, second) == [16]
    first.queued_bytes = 0
    assert fill(budget, second) == [32]
