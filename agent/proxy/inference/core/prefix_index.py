"""What one agent knows about prompt prefixes: where it sent them, and which ones many conversations share."""

from collections import OrderedDict
from typing import Final, NamedTuple

from agent.proxy.inference.core.prompt import Prompt

PREFIXES_MAX: Final = 8_192
HOLDERS_MAX: Final = 4
CACHED_S: Final = 600.0
"""How long a server is assumed to keep a prefix."""
BRANCHES_MIN: Final = 3
USES_MIN: Final = 6
SMALL_BYTES: Final = 512
"""A system prompt below this size is not worth keeping on one server."""


class _Node:
    __slots__ = ("born", "branches", "holders", "shared", "used_at", "uses")

    def __init__(self, born: int) -> None:
        self.born = born
        self.uses = 0
        self.used_at = 0.0
        self.branches: tuple[int, ...] = ()
        """The first few distinct continuations."""
        self.shared = False
        self.holders: tuple[str, ...] = ()


class Match(NamedTuple):
    key: int
    """Identifies the conversation: the shortest prefix that is not shared. -1 if the whole prompt is."""
    shared_size: int
    """Bytes at the start that every server is assumed to have."""
    held: dict[str, int]
    """By address, the bytes of the prompt that this agent has sent there."""


class PrefixIndex:
    """Agents that see samples of the same traffic find the same shared prefixes, and therefore the same keys."""

    def __init__(self) -> None:
        self._nodes: OrderedDict[int, _Node] = OrderedDict()
        self._requests = 0

    def __len__(self) -> int:
        return len(self._nodes)

    def match(self, prompt: Prompt, now: float) -> Match:
        first, shared_size = 0, 0
        held: dict[str, int] = {}
        for index, (digest, size) in enumerate(prompt.prefixes):
            node = self._nodes.get(digest)
            if size <= prompt.system_size:
                # Until the traffic shows otherwise, assume the usual case of one system prompt for everyone.
                if prompt.system_size < SMALL_BYTES or 3 * ((node.uses if node is not None else 0) + 1) > self._requests:
                    first, shared_size = index + 1, size
            if node is not None:
                if node.shared:
                    first, shared_size = index + 1, size
                if now - node.used_at < CACHED_S:
                    held.update(dict.fromkeys(node.holders, size))
        key = prompt.prefixes[first].hash if first < len(prompt.prefixes) else -1
        return Match(key, shared_size, held)

    def record(self, prompt: Prompt, address: str, endpoints: int, now: float) -> None:
        """A prefix becomes shared once it has several continuations, and more than a quarter of one endpoint's share of the requests."""
        self._requests += 1
        nodes = self._nodes
        following = -1
        for digest, _ in reversed(prompt.prefixes):  # so that a prefix outlives its continuations
            node = nodes.get(digest)
            if node is None:
                node = nodes[digest] = _Node(self._requests)
            else:
                nodes.move_to_end(digest)
            if now - node.used_at >= CACHED_S:
                node.holders = ()
            if address not in node.holders:
                node.holders = (address, *node.holders[: HOLDERS_MAX - 1])
            node.uses += 1
            node.used_at = now
            if following >= 0 and len(node.branches) < BRANCHES_MIN and following not in node.branches:
                node.branches += (following,)
            if len(node.branches) == BRANCHES_MIN and node.uses >= USES_MIN and 4 * endpoints * node.uses > self._requests - node.born:
                node.shared = True
            following = digest
        while len(nodes) > PREFIXES_MAX:
            nodes.popitem(last=False)
