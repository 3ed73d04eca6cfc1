"""An agent's slot table, in which a lookup is one hash and one list index."""

from agent.core.placement.slots import SLOTS


class Shard:
    """A slice as the agent sees it."""

    __slots__ = ("addresses", "end", "generation", "leaving", "mine", "owners", "start")

    def __init__(self, start: int, end: int, owners: list[str], addresses: list[str], generation: int, leaving: bool, mine: bool) -> None:
        self.start = start
        self.end = end
        self.owners = owners
        self.addresses = addresses
        """Addresses of the owners that have one."""
        self.generation = generation
        self.leaving = leaving
        """The slice is being handed over, and no agent accepts new requests for it."""
        self.mine = mine
        """This agent is one of the owners."""


class SlotTable:
    """All slots of one version of a set's map. `ShardMap` explains `keys`, `relayers` and `relay_keys`."""

    def __init__(
        self,
        version: int,
        shards: list[Shard],
        keys: str = "decoded",
        relayers: frozenset[bytes] = frozenset(),
        relay_keys: tuple[str, ...] = (),
    ) -> None:
        self.version = version
        self.keys = keys
        self.relayers = relayers
        self.relay_keys = frozenset([key for key in relay_keys if key])
        self.has_same_plugins = len({key.partition(":")[0] for key in relay_keys}) == 1
        self.shards = shards
        self.of_slot: list[Shard] = []
        for shard in shards:
            self.of_slot.extend([shard] * (shard.end - shard.start))
        if len(self.of_slot) != SLOTS:
            raise ValueError(f"found {len(self.of_slot)} slots, expected {SLOTS}")
