"""One database server of the store, with the writes that the current batch has for it."""

from typing import Final

from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.storage.batches import Rows
from agent.documents.storage.database import Database, Row

PENDING_BYTES_MAX: Final = 4 * 1024 * 1024


class Server:
    """A batch normally writes with one statement. Any other statement turns it into an explicit transaction."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.rows = Rows()
        self.numbers = [0] * PARTITIONS
        """The number of each partition's position row on this server."""

    def query(self, statement: str, *parameters: object) -> list[Row]:
        self.flush()
        return self.database.query(statement, *parameters)

    def execute(self, statement: str, *parameters: object) -> None:
        self._begin()
        self.flush()
        self.database.execute(statement, *parameters)

    def _begin(self) -> None:
        if not self.database.in_transaction:
            self.database.begin(write=True)

    def flush(self) -> None:
        if self.rows:
            self._begin()
            self._write()

    def limit_memory(self) -> None:
        if self.rows.size > PENDING_BYTES_MAX:
            self.flush()

    def replace_position(self, partition: int, number: int, data: bytes) -> None:
        self.rows.positions.append((partition, self.numbers[partition], number, data))
        self.numbers[partition] = number

    def commit(self) -> None:
        if self.rows:
            self._write()
        if self.database.in_transaction:
            self.database.commit()

    def _write(self) -> None:
        rows = self.rows
        self.rows = Rows()
        self.database.write_batch(rows)
