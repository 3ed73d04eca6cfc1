"""Discovers primaries and slot ranges from the configuration, the Sentinels or the cluster."""

from collections.abc import Sequence

from hiredis import ReplyError

from agent.core.rediscluster.slots import SLOTS
from agent.runtime.redis.config import TierConfig
from agent.runtime.redis.connect import connect
from agent.runtime.redis.connection import Argument, Connection, Reply
from agent.runtime.redis.interfaces import TierError
from agent.runtime.redis.validate import split_place

Place = tuple[str, int]
Share = tuple[int, int, Place]
"""First and last slot, and their primary."""


def parse_slots(answer: Reply, asked: Place) -> list[Share]:
    """Of CLUSTER SLOTS. A node that does not know its own address gives none: it is the one that was asked. TierError: it is none."""
    shares: list[Share] = []
    try:
        for first, last, primary, *_ in answer:
            host = bytes(primary[0] or b"").decode() or asked[0]
            shares.append((int(first), int(last), (host if host != "?" else asked[0], int(primary[1]) or asked[1])))
    except (TypeError, ValueError, IndexError, UnicodeDecodeError) as error:
        raise TierError("protocol", f"CLUSTER SLOTS: {error}") from None
    if any(not 0 <= first <= last < SLOTS for first, last, _ in shares):
        raise TierError("protocol", "CLUSTER SLOTS: slots out of range")
    return shares


async def ask_sentinels(config: TierConfig, places: Sequence[Place], current: Place | None) -> Place:
    """The primary that the first Sentinel names which is one indeed (it says so itself, but where it is the `current` one, which is
    well). Raises TierError of the last that failed."""
    failed = TierError("gone", "no Sentinel")
    for host, port in places:
        try:
            answer = await _ask(config, (host, port), ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", config.master), sentinel=True)
            if answer is None:
                raise TierError("gone", f"the Sentinel {host}:{port} knows no {config.master!r}")
            place = (bytes(answer[0]).decode(), int(answer[1]))
            if place == current or (await _ask(config, place, ("ROLE",)))[0] == b"master":
                return place
            raise TierError("read_only", f"{place[0]}:{place[1]} is not a primary, although the Sentinel {host}:{port} reports it as one")
        except TierError as error:
            failed = error
        except (TypeError, ValueError, IndexError, UnicodeDecodeError) as error:
            failed = TierError("protocol", f"the Sentinel {host}:{port}: {error}")
    raise failed


async def ask_cluster(config: TierConfig, connections: Sequence[tuple[Place, Connection]], seeds: Sequence[Place]) -> list[Share]:
    """The slots' primaries as the first that answers sees them. Raises TierError of the last that failed."""
    failed = TierError("gone", "no node")
    words: tuple[Argument, ...] = ("CLUSTER", "SLOTS")
    for place, connection in connections:
        try:
            return parse_slots(_good(await connection.call(*words)), place)
        except TierError as error:
            failed = error
    for place in seeds:
        try:
            return parse_slots(await _ask(config, place, words), place)
        except TierError as error:
            failed = error
    raise failed


async def _ask(config: TierConfig, place: Place, words: tuple[Argument, ...], sentinel: bool = False) -> Reply:
    connection = await connect(config, *place, sentinel=sentinel)
    try:
        return _good(await connection.call(*words, timeout_s=config.connect_timeout))
    finally:
        connection.close()


def _good(answer: Reply) -> Reply:
    if isinstance(answer, ReplyError):
        raise TierError("protocol", str(answer))
    return answer


def places_of(config: TierConfig) -> list[Place]:
    """The (valid) configuration's nodes."""
    return [place for place in map(split_place, config.nodes) if place is not None]
