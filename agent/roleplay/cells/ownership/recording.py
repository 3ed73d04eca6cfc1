"""Stores a name's tenancy at its home, unless a move or another write has come first."""

from agent.documents.interface.jobs import Need, Replica
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Stage
from agent.roleplay.cells.directory.tenancy import Tenancy


async def replace_tenancy(cell: Cell, name: str, former: Tenancy, tenancy: Tenancy, *, stays_in_region: bool = False) -> bool:
    """Replace a tenancy. Returns False if it has changed, or if a move has taken the name or is about to."""
    own = cell.name

    def store(replica: Replica) -> bool:
        record = records.read(replica, records.key_of(name))
        if record is None or record.home.cell != own or record.stage == Stage.FROZEN:
            return False
        if stays_in_region and record.stage == Stage.COPYING and cell.is_abroad(record.target):
            return False
        if records.read_tenancy(replica, name) not in (former, tenancy):
            return False
        records.store_tenancy(replica, own, name, tenancy)
        return True

    return tenancy == former or await cell.commit(partition_of(name), store, [Need(records.key_of(name))])
