"""Concurrent writers and readers that check every result, for tests and benchmarks of moves."""

import itertools
import random
import threading
import time
from collections import Counter

import psycopg

from tests.harness.wait import BOUND_S, wait_until

SCHEMA = """
CREATE TABLE plans (id serial PRIMARY KEY, name text);
CREATE TABLE accounts (id bigint PRIMARY KEY, entries int NOT NULL DEFAULT 0, plan_id int DEFAULT 1 REFERENCES plans);
CREATE TABLE ledger (
    account bigint REFERENCES accounts, id bigserial, token int, parent bigint, doubled int GENERATED ALWAYS AS (token * 2) STORED,
    PRIMARY KEY (account, id), FOREIGN KEY (account, parent) REFERENCES ledger
);
INSERT INTO plans (name) VALUES ('free');
"""
TABLES = {"plans": {"reference": True}, "accounts": {"key": "id"}, "ledger": {"key": "account"}}
ACCOUNTS = 100
_APPEND = "INSERT INTO ledger (account, token, parent) VALUES (%(id)s, %(token)s, (SELECT max(id) FROM ledger WHERE account = %(id)s))"


class Workload:
    """One thread per router. Each transaction appends a unique token to the ledger and counts it in the account."""

    def __init__(self, routers, interval_s=0.02):
        self.acknowledged = set()
        self.errors = []
        self.wrong = []
        self._routers = routers
        self._interval_s = interval_s
        self._tokens = itertools.count()
        self._uncertain = set()
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=entry, daemon=True) for entry in enumerate(routers)]

    def __enter__(self):
        with self._routers[0].connect() as connection:
            for account in range(ACCOUNTS):
                connection.execute("INSERT INTO accounts (id) VALUES (%s)", [account])
        for thread in self._threads:
            thread.start()
        self.wait_for_writes()
        return self

    def wait_for_writes(self):
        goal = len(self.acknowledged) + 5
        wait_until(lambda: len(self.acknowledged) >= goal, "more writes")

    def _run(self, seed, router):
        rng = random.Random(seed)
        while not self._stopping.is_set():
            try:
                with router.connect() as connection:
                    while not self._stopping.wait(self._interval_s):
                        self._transact(connection, rng.randrange(ACCOUNTS), next(self._tokens))
            except psycopg.Error as error:
                self.errors.append(error)
                time.sleep(0.05)

    def _transact(self, connection, account, token):
        with connection.transaction():
            if connection.execute("UPDATE accounts SET entries = entries + 1 WHERE id = %s", [account]).rowcount != 1:
                self.wrong.append(f"account {account} is missing")
            connection.execute(_APPEND, {"id": account, "token": token})
            self._uncertain.add(token)
        self.acknowledged.add(token)
        if token % 10 == 0 and (count := connection.execute("SELECT count(*) FROM accounts").fetchone()) != (ACCOUNTS,):
            self.wrong.append(f"counted {count} accounts")

    def __exit__(self, *exception):
        self._stopping.set()
        for thread in self._threads:
            thread.join(BOUND_S)

    def assert_nothing_lost_or_duplicated(self, database):
        """Reads the shards directly."""
        shards = database.shard_map().shards
        ledger = [row for shard in shards for row in database.direct(shard, "SELECT token, id, account FROM ledger")]
        accounts = [row for shard in shards for row in database.direct(shard, "SELECT id, entries FROM accounts")]
        tokens, ids, owners = zip(*ledger, strict=True)
        assert self.wrong == []
        assert self.acknowledged <= set(tokens) <= self._uncertain
        assert len(set(tokens)) == len(set(ids)) == len(ledger)
        entries = Counter(owners)
        assert sorted(accounts) == [(account, entries[account]) for account in range(ACCOUNTS)]
