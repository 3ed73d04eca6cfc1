"""Every partition's log is trimmed, however busy the others are."""

from unittest.mock import Mock

from agent.documents.replication.partitioned import ROWS_MIN, TRIMS_PER_TICK, LogTrimmer, PartitionedReplicator


def busy_log(clock):
    """Its oldest change, at position 7, has always just expired."""
    replica = Mock(log_end=100, waiting_from=1_000_000)
    replica.config.history = 60.0
    replica.database.now = lambda: clock[0]
    replica.query = lambda statement, start: [(7, clock[0] - 61.0)]
    return replica


def test_busy_partitions_take_turns():
    clock = [1000.0]
    store = Mock(owned={number: busy_log(clock) for number in range(32)})
    store.environment.wall_time.return_value = clock[0]
    store.database.now = lambda: clock[0]
    replicator = PartitionedReplicator(store)
    for _ in range(32 // TRIMS_PER_TICK):
        replicator.trim_logs()
        clock[0] += 0.2
    assert [replica.execute.call_count for replica in store.owned.values()] == [1] * 32


def test_a_step_is_small_but_keeps_up_with_the_log():
    replica = busy_log([1000.0])
    trimmer = LogTrimmer(replica)
    trimmer.find_oldest()
    trimmer.remove_expired()
    replica.log_end += 500
    trimmer.find_oldest()
    trimmer.remove_expired()
    ranges = [call.args[1:3] for call in replica.execute.call_args_list]
    assert ranges == [(7, 7 + ROWS_MIN), (7, 7 + ROWS_MIN + 1000)]
