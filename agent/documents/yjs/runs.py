"""Runs: a few kilobytes of one client's consecutive blocks, kept encoded. An object for each block would take 20 times the memory."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from agent.documents.yjs.blocks import DELETED, GC, Block, Id, continues, read_block, split
from agent.documents.yjs.encoding import MalformedError, Reader

RUN_BYTES: Final = 8192
"""A larger block is a run of its own."""
_clock = attrgetter("clock")


class Run(NamedTuple):
    clock: int
    end: int
    blocks: int
    data: bytes
    content_bytes: int
    """Of the blocks that are not tombstones."""
    tombstones: int
    """In clock units."""
    surrogates: Sequence[int]
    needs: Sequence[Id] = ()
    """The latest block that it refers to of each other client."""
    is_loose: bool = False
    """Some of its blocks can be joined."""
    nested: int = 0
    """The blocks that name a nested type as their parent. Each level of nesting takes at least one."""


def pack(client: int, blocks: Iterable[Block]) -> list[Run]:
    """Group ordered blocks into runs. Raises MalformedError if one refers to its own future, which would throw in Yjs."""
    runs: list[Run] = []
    group: list[Block] = []
    size = end = 0
    for block in blocks:
        if group and (size + len(block.data) > RUN_BYTES or block.clock != end):
            runs.append(_run(client, group))
            group = []
            size = 0
        group.append(block)
        size += len(block.data)
        end = block.clock + block.length
    if group:
        runs.append(_run(client, group))
    return runs


def _run(client: int, blocks: list[Block]) -> Run:
    needs: dict[int, int] = {}
    surrogates: list[int] = []
    content_bytes = tombstones = nested = 0
    is_loose = False
    before: Block | None = None
    for block in blocks:
        for other in (block.left, block.right, block.parent):
            if not isinstance(other, tuple):
                continue
            other_client, other_clock = other
            if other_client != client:
                needs[other_client] = max(needs.get(other_client, 0), other_clock)
            elif other_clock >= block.clock:
                raise MalformedError("a block refers to a later one")
        if isinstance(block.parent, tuple):
            nested += 1
        if block.kind in (GC, DELETED):
            tombstones += block.length
        else:
            content_bytes += len(block.data)
            surrogates += block.surrogates
        if not is_loose and before is not None:
            is_loose = continues(client, before, block)
        before = block
    data = b"".join([block.data for block in blocks])
    end = blocks[-1].clock + blocks[-1].length
    pairs = array("I", surrogates) if surrogates else ()
    return Run(blocks[0].clock, end, len(blocks), data, content_bytes, tombstones, pairs, tuple(needs.items()), is_loose, nested)


def concatenate(first: Run, second: Run) -> Run:
    """Join two consecutive runs whose needs are met."""
    surrogates = array("I", [*first.surrogates, *second.surrogates]) if second.surrogates else first.surrogates
    return Run(
        clock=first.clock,
        end=second.end,
        blocks=first.blocks + second.blocks,
        data=first.data + second.data,
        content_bytes=first.content_bytes + second.content_bytes,
        tombstones=first.tombstones + second.tombstones,
        surrogates=surrogates,
    )


def unpack(client: int, run: Run, cuts: Sequence[int] = ()) -> Iterator[Block]:
    """The run's blocks, split at these ascending clocks."""
    reader = Reader(run.data)
    clock = run.clock
    for _ in range(run.blocks):
        block = read_block(reader, clock)
        clock += block.length
        if block.length > 1 and cuts:
            yield from split(client, block, cuts[bisect_right(cuts, block.clock) : bisect_left(cuts, clock)])
        else:
            yield block


def starting_at(client: int, runs: Iterable[Run], clock: int) -> Iterator[Run]:
    """Sort the runs, and drop what precedes the clock or repeats an earlier run."""
    for run in sorted(runs, key=_clock):
        if run.clock >= clock:
            yield run
        elif run.end > clock:
            later_blocks = [block for block in unpack(client, run, [clock]) if block.clock >= clock]
            yield from pack(client, later_blocks)
        clock = max(clock, run.end)


def index_of(runs: Sequence[Run], clock: int) -> int:
    """The last run that starts at or before the clock, or -1."""
    return bisect_right(runs, clock, key=_clock) - 1


def splits_pair(run: Run, clock: int) -> bool:
    index = bisect_left(run.surrogates, clock)
    return index < len(run.surrogates) and run.surrogates[index] == clock
