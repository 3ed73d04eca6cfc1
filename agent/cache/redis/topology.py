"""Discovers primaries and slot ranges from the configuration, the Sentinels or the cluster."""

from collections.abc import Sequence

from hiredis import ReplyError

from agent.cache.redis.cluster.slots import SLOTS
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import connect
from agent.cache.redis.connection import Argument, Connection, Reply
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.validate import split_place

Place = tuple[str, int]
Share = tuple[int, int, Place]
"""First and last slot, and their primary."""


def parse_slots(reply: Reply, asked: Place) -> list[Share]:
    """Parse a CLUSTER SLOTS reply. An empty host means the queried node. Raises TierError if it is malformed."""
    ranges: list[Share] = []
    try:
        for first, last, primary, *_ in reply:
            host = bytes(primary[0] or b"").decode() or asked[0]
            ranges.append((int(first), int(last), (host if host != "?" else asked[0], int(primary[1]) or asked[1])))
    except (TypeError, ValueError, IndexError, UnicodeDecodeError) as error:
        raise TierError("protocol", f"CLUSTER SLOTS: {error}") from None
    if any(not 0 <= first <= last < SLOTS for first, last, _ in ranges):
        raise TierError("protocol", "CLUSTER SLOTS: slots out of range")
    return ranges


async def query_sentinels(config: TierConfig, addresses: Sequence[Place], current: Place | None) -> Place:
    """Return the first primary reported by a Sentinel that confirms its role. The healthy `current` one needs no confirmation.

    Raises the last TierError if all Sentinels fail.
    """
    last_error = TierError("gone", "no Sentinel")
    for host, port in addresses:
        try:
            reply = await _ask(config, (host, port), ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", config.master), sentinel=True)
            if reply is None:
                raise TierError("gone", f"the Sentinel {host}:{port} knows no {config.master!r}")
            address = (bytes(reply[0]).decode(), int(reply[1]))
            if address == current or (await _ask(config, address, ("ROLE",)))[0] == b"master":
                return address
            raise TierError(
                "read_only", f"{address[0]}:{address[1]} is not a primary, although the Sentinel {host}:{port} reports it as one"
            )
        except TierError as error:
            last_error = error
        except (TypeError, ValueError, IndexError, UnicodeDecodeError) as error:
            last_error = TierError("protocol", f"the Sentinel {host}:{port}: {error}")
    raise last_error


async def query_cluster(config: TierConfig, connections: Sequence[tuple[Place, Connection]], seeds: Sequence[Place]) -> list[Share]:
    """Return the slot map from the first node that responds. Raises the last TierError if all fail."""
    last_error = TierError("gone", "no node")
    command: tuple[Argument, ...] = ("CLUSTER", "SLOTS")
    for address, connection in connections:
        try:
            return parse_slots(_checked(await connection.call(*command)), address)
        except TierError as error:
            last_error = error
    for address in seeds:
        try:
            return parse_slots(await _ask(config, address, command), address)
        except TierError as error:
            last_error = error
    raise last_error


async def _ask(config: TierConfig, address: Place, command: tuple[Argument, ...], sentinel: bool = False) -> Reply:
    connection = await connect(config, *address, sentinel=sentinel)
    try:
        return _checked(await connection.call(*command, timeout_s=config.connect_timeout))
    finally:
        connection.close()


def _checked(reply: Reply) -> Reply:
    if isinstance(reply, ReplyError):
        raise TierError("protocol", str(reply))
    return reply


def places_of(config: TierConfig) -> list[Place]:
    """Return the addresses of a validated configuration's nodes."""
    return [address for address in map(split_place, config.nodes) if address is not None]
