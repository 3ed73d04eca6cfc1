"""Clients that keep working while a test injects faults, and check the results afterwards."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from random import Random

from agent.documents.config import LEVELS
from pilotfish import Update
from tests.harness.documents.history import History, value_of
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until


def client_timeout_s(level):
    """Short, so that clients soon give up on a paused agent. Global consensus alone can take seconds on a busy machine."""
    return 5.0 if level == "strong" else 1.5


@contextmanager
def checked_histories(regions, names, document="history"):
    """Run clients of every level through these agents. Yields a function that waits for further operations to succeed."""
    histories = [History(level, document) for level in LEVELS]
    done = threading.Event()
    clients = {level: [regions.client(name, client_timeout_s(level)) for name in names] for level in LEVELS}

    def work(history, process):
        random = Random(f"{history.level}{process}")
        while not done.wait(0.05):
            history.perform(random.choice(clients[history.level]), process, random.choice(("read", "write")))

    def progress():
        goals = {(history, name): len(history.completed(name)) + 5 for history in histories for name in ("read", "write")}
        wait_until(lambda: all(len(history.completed(name)) >= goal for (history, name), goal in goals.items()), "progress", 90)

    with ThreadPoolExecutor(8) as pool:
        workers = [pool.submit(work, history, process) for history in histories for process in range(2)]
        try:
            progress()
            yield progress
            progress()
        finally:
            done.set()
    for worker in workers:
        worker.result()
    check_histories(regions, names, histories)


def check_histories(regions, names, histories):
    """Assert each level's guarantees, and that these agents converge on a value with every acknowledged write."""
    clients = [regions.client(name) for name in names]
    for history in histories:
        assert history.violations() == set(), (history.level, history.violations())

        def agreed(history=history):
            first, *others = (value_of(client.documents.document(history.level, history.name, max_staleness_s=0)) for client in clients)
            return others == [first] * len(others) and first

        assert not history.lost(wait_until(agreed, "convergence"))


@contextmanager
def counting(client, collection="tills"):
    """Increment documents in every partition. No request may fail, and each must count once."""
    done, numbers = threading.Event(), count()

    def work():
        written = 0
        while not done.wait(0.01) or written < 50:
            client.documents.document(collection, str(next(numbers) % 100)).update(Update().increment("n").append("log", 1))
            written += 1
        return written

    with ThreadPoolExecutor(2) as pool:
        workers = [pool.submit(work) for _ in range(2)]
        try:
            yield
        finally:
            done.set()
    values = [snapshot.value for snapshot in client.documents.scan(collection)]
    assert sum(value["n"] for value in values) == sum(len(value["log"]) for value in values) == sum(worker.result() for worker in workers)


class OneVoter(DocumentRegions):
    """The gateways are clients, so that any owner can be stopped without stopping consensus."""

    def is_client(self, name):
        return name == "eu"
