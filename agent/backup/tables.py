"""Where a document store keeps what a backup reads. All calls block."""

from collections.abc import Sequence

from agent.backup.archive import BackupError
from agent.documents.erasure.archive import Query
from agent.documents.partitions.partition import decode_position
from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.partitions import PARTITIONS


class Tables:
    """The current format. `migrations.py` describes the others, which a backup reads without changing them."""

    prefix = "partition_"
    partitions = range(PARTITIONS)
    has_summaries = True
    has_archive = True

    def __init__(self, servers: Sequence[Query]) -> None:
        self.servers = servers

    def scope(self, partition: int) -> str:
        """The condition that selects a partition's rows."""
        return f"part = {partition}"

    def flags(self) -> dict[str, str]:
        return dict(self.servers[0]("SELECT name, value FROM @flags"))

    def clocks(self) -> list[CausalClock]:
        positions = [decode_position(data) for query in self.servers for (data,) in query("SELECT data FROM @positions")]
        if any(position.server >= len(self.servers) for position in positions):
            raise BackupError("the store has more servers: name each one of documents.postgres")
        return [clock for position in positions for clock in position.applied.values()]
