"""Each outcome of each step of a commit, against scripted shard connections."""

import asyncio
import re

import pytest

from agent.database.commit import Commit, together
from agent.database.postgres import wire
from agent.database.sql.errors import CONNECTION_FAILURE, UNSUPPORTED, SqlError
from agent.database.sql.shard_map import Shard, ShardMap

SERIALIZATION_FAILURE = "40001"
STEPS = {
    "pg_current_xact_id_if_assigned": "check",
    "SHOW max_prepared_transactions": "show",
    "pilotfish.decide": "decide",
    "PREPARE TRANSACTION": "prepare",
    "COMMIT PREPARED": "finish",
    "ROLLBACK PREPARED": "abort",
    "NOTIFY": "notify",
    "COMMIT": "commit",
    "BEGIN": "begin",
}
"""The name of the step that a statement performs. The first match counts."""


class Connection:
    """Gives each step its reply from `replies`, or raises it if it is an error."""

    def __init__(self, shard, history, has_written):
        self.shard = shard
        self.history = history
        self.has_written = has_written
        self.status = wire.IN_TRANSACTION
        self.synced = True
        self.closed = False
        self.can_prepare = True
        self.settings = b"SET ROLE app"
        self.replies = {"check": b"731", "show": b"100"}
        self.statements = {}

    async def query(self, sql):
        step = next(name for text, name in STEPS.items() if text in sql.decode())
        self.history.append(f"{step} {self.shard}")
        self.statements[step] = sql.decode()
        reply = self.replies.get(step)
        if isinstance(reply, SqlError):
            raise reply
        return reply

    execute = query


class Transaction:
    """A transaction that joined its shards in alphabetical order. Shards are named by single letters."""

    def __init__(self, writers, readers="", resets_role=False):
        self.history = []
        self.shards = {name: Connection(name, self.history, name in writers) for name in sorted(writers + readers)}
        shards = {name: Shard(number, "") for number, name in enumerate("abcd")}
        shard_map = ShardMap(id="db", shards=shards)
        self.commit = Commit(list(self.shards.values()), shard_map, resets_role)

    def fail(self, step, shard, sqlstate=SERIALIZATION_FAILURE):
        self.shards[shard].replies[step] = SqlError(sqlstate, f"{step} failed")

    def run(self, decider="a", replayable=False):
        asyncio.run(self.commit.run(decider, replayable))

    def run_to_error(self):
        with pytest.raises(SqlError) as raised:
            self.run()
        return raised.value

    @property
    def steps(self):
        """The steps after the search for writers."""
        return ", ".join(step for step in self.history if not step.startswith("check"))

    @property
    def decision(self):
        return re.search(r"decide\(E'(.*?)'\)", self.shards["a"].statements["decide"])[1]


async def value_after(iterations, value, finished):
    for _ in range(iterations):
        await asyncio.sleep(0)
    finished.append(value)
    if isinstance(value, Exception):
        raise value
    return value


@pytest.mark.parametrize("values", [[], ["a"], ["a", "b"], ["a", "b", "c"]])
def test_together_returns_results_in_the_order_of_the_work(values):
    work = [value_after(3 - position, value, []) for position, value in enumerate(values)]
    assert asyncio.run(together(work)) == values


def test_together_finishes_all_work_before_raising_the_first_error():
    first, second, finished = ValueError("first"), ValueError("second"), []
    work = [value_after(2, first, finished), value_after(0, second, finished), value_after(20, "slow", finished)]
    with pytest.raises(ValueError, match="first"):
        asyncio.run(together(work))
    assert finished == [second, first, "slow"]


def test_single_writer_commits_in_one_phase_before_the_readers():
    transaction = Transaction("b", readers="ac")
    transaction.run()
    assert transaction.history == ["commit b", "commit c", "commit a"]
    assert transaction.commit.finished == []


def test_shard_whose_writes_changed_nothing_is_a_reader():
    transaction = Transaction("ab")
    transaction.shards["a"].replies["check"] = None
    transaction.run()
    assert transaction.history == ["check b", "check a", "commit b", "commit a"]


def test_failed_commit_of_a_read_only_transaction_is_reported():
    transaction = Transaction("", readers="ab")
    transaction.fail("commit", "b")
    assert transaction.run_to_error().message == "commit failed"
    assert transaction.history == ["commit b", "commit a"]


def test_failed_reader_cannot_fail_committed_writes():
    transaction = Transaction("a", readers="b")
    transaction.fail("commit", "b")
    transaction.run()
    assert transaction.steps == "commit a, commit b"


def test_failed_single_writer_is_reported():
    transaction = Transaction("a", readers="b")
    transaction.fail("commit", "a")
    assert transaction.run_to_error().message == "commit failed"
    assert transaction.steps == "commit a"


@pytest.mark.parametrize(
    ("decider", "steps"),
    [
        ("a", "decide a, prepare c, prepare b, commit a, finish c, finish b, commit d"),
        ("b", "decide b, prepare c, prepare a, commit b, finish c, finish a, commit d"),
        ("c", "decide c, prepare b, prepare a, commit c, finish b, finish a, commit d"),
        ("d", "decide c, prepare b, prepare a, commit c, finish b, finish a, commit d"),
    ],
)
def test_all_other_writers_prepare_before_the_decider_commits(decider, steps):
    transaction = Transaction("abc", readers="d")
    transaction.run(decider)
    assert transaction.steps == steps
    assert transaction.commit.warnings == []


def test_prepared_name_leads_recovery_to_the_decision():
    transaction = Transaction("ab")
    transaction.run()
    name = f"E'pilotfish:db:a:{transaction.decision}:b'"
    assert transaction.shards["b"].statements["prepare"].endswith(f"PREPARE TRANSACTION {name}")
    assert transaction.shards["b"].statements["finish"] == f"COMMIT PREPARED {name}"
    assert transaction.commit.finished == [("a", transaction.decision), ("b", transaction.decision)]


def test_decision_records_every_shard_that_may_hold_locks():
    transaction = Transaction("abc", readers="d")
    transaction.shards["c"].replies["check"] = None
    transaction.run()
    assert transaction.decision.endswith(f"-{0b0111:x}")


def test_writers_record_receipts():
    transaction = Transaction("ab", readers="c")
    transaction.run()
    receipt = f"record_receipt(E'{transaction.decision}', ARRAY[E'a', E'b']"
    assert receipt in transaction.shards["a"].statements["decide"]
    assert receipt in transaction.shards["b"].statements["prepare"]


@pytest.mark.parametrize(
    ("status", "synced", "begins"), [(wire.IDLE, True, True), (wire.IN_TRANSACTION, False, True), (wire.IN_TRANSACTION, True, False)]
)
def test_implicit_transaction_becomes_a_block_before_it_prepares(status, synced, begins):
    transaction = Transaction("ab")
    transaction.shards["b"].status = status
    transaction.shards["b"].synced = synced
    transaction.run()
    assert ("begin b, prepare b" in transaction.steps) == begins


@pytest.mark.parametrize("resets_role", [False, True])
def test_changed_role_is_reset_before_preparing(resets_role):
    transaction = Transaction("ab", resets_role=resets_role)
    transaction.run()
    shard = transaction.shards["b"]
    assert ("RESET ROLE" in shard.statements["prepare"]) == resets_role
    assert (shard.settings is None) == resets_role


def test_decider_sends_queued_notifications_after_all_have_committed():
    transaction = Transaction("abc")
    transaction.shards["c"].replies["prepare"] = b"NOTIFY jobs"
    transaction.run()
    assert transaction.steps.endswith("finish c, finish b, notify a")


@pytest.mark.parametrize("limit", [b"1", b"100"])
def test_connection_is_asked_once_whether_it_can_prepare(limit):
    transaction = Transaction("ab")
    transaction.shards["b"].can_prepare = None
    transaction.shards["b"].replies["show"] = limit
    transaction.run()
    assert transaction.steps.startswith("show b, decide a")
    assert transaction.shards["b"].can_prepare is True


def test_shard_that_cannot_prepare_fails_the_commit_before_any_change():
    transaction = Transaction("ab")
    transaction.shards["b"].can_prepare = None
    transaction.shards["b"].replies["show"] = b"0"
    error = transaction.run_to_error()
    assert error.sqlstate == UNSUPPORTED
    assert 'shard "b"' in error.message
    assert transaction.steps == "show b"


def test_replayable_transaction_commits_without_preparing_if_it_must():
    transaction = Transaction("abc")
    transaction.shards["b"].can_prepare = False
    transaction.fail("commit", "c")
    transaction.run(replayable=True)
    assert transaction.steps == "commit a, commit c, commit b"
    assert len(transaction.commit.warnings) == 1


def test_failed_decision_prepares_nothing():
    transaction = Transaction("ab")
    transaction.fail("decide", "a")
    assert transaction.run_to_error().message == "decide failed"
    assert transaction.steps == "decide a"


@pytest.mark.parametrize("sqlstate", [SERIALIZATION_FAILURE, CONNECTION_FAILURE])
def test_failed_prepare_rolls_back_the_prepared_shards(sqlstate):
    transaction = Transaction("abc")
    transaction.fail("prepare", "c", sqlstate)
    assert transaction.run_to_error().message == "prepare failed"
    assert transaction.steps == "decide a, prepare c, prepare b, abort b"
    assert transaction.shards["b"].statements["abort"] == f"ROLLBACK PREPARED E'pilotfish:db:a:{transaction.decision}:b'"


@pytest.mark.parametrize("sqlstate", [SERIALIZATION_FAILURE, "03000"])
def test_refused_commit_rolls_back_all_and_keeps_its_error(sqlstate):
    transaction = Transaction("abc")
    transaction.fail("commit", "a", sqlstate)
    transaction.fail("abort", "c")
    assert transaction.run_to_error().message == "commit failed"
    assert transaction.steps.endswith("commit a, abort c, abort b")


@pytest.mark.parametrize(("closed_before", "ending"), [(False, "commit a"), (True, "commit a, abort b")])
def test_lost_decider_leaves_the_outcome_to_recovery_only_if_commit_was_sent(closed_before, ending):
    transaction = Transaction("ab")
    transaction.shards["a"].closed = closed_before
    transaction.fail("commit", "a", CONNECTION_FAILURE)
    assert transaction.run_to_error().sqlstate == CONNECTION_FAILURE
    assert transaction.steps.endswith(ending)
    assert transaction.commit.finished == []


@pytest.mark.parametrize(
    ("sqlstate", "warnings"),
    [
        (CONNECTION_FAILURE, ['the transaction has committed, but shard "c" will apply it later: finish failed']),
        ("42704", []),  # recovery has finished it
        ("55000", []),  # recovery is finishing it
    ],
)
def test_failure_after_the_decision_keeps_the_decision_for_recovery(sqlstate, warnings):
    transaction = Transaction("abc")
    transaction.fail("finish", "c", sqlstate)
    transaction.run()
    assert transaction.steps.endswith("commit a, finish c, finish b")
    assert transaction.commit.warnings == warnings
    assert transaction.commit.finished == []
