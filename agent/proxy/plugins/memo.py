"""Remembers a hook's results, so that most requests run none of the plugin's code.

A hook in `Plugin.memoized_hooks` depends only on what it reads from its views. The first call gets views that note each read
(`agent.proxy.plugins.traced_views`). The reads become a branch of a decision tree, whose leaf is the checked result. A later request
walks the tree, and gets that result only if each read gives the same value. So `auth` is called once for each token, and a header rule
without conditions once in all.
"""

from collections.abc import Callable
from time import time
from typing import Any, Final

from agent.core.http.fields import value_of
from agent.core.table_budget import TABLES_BYTES_MAX
from agent.proxy.http.spellings import Spellings
from agent.proxy.plugins.hook_input import HookInput

GUARANTEED_BYTES: Final = 64 * 1024
"""For each hook, so that one with many results cannot keep out another's few."""
EXCESS_MAX: Final = 1.25
"""Memos cannot drop single results, so a smaller budget empties them only once they exceed it by this factor."""
LEAF_BYTES: Final = 600
BRANCH_BYTES: Final = 350
USES_PER_RESULT: Final = 8
"""A full memo starts again only after this many lookups for each result, because learning costs more than a plain call."""
NEVER: Final = 1e18
_WALL_CLOCK: Final = time


class Read:
    """A member of a view, with the arguments if it is a method. Subclasses read the common ones without building the view."""

    def __init__(self, member: str, arguments: tuple[Any, ...] | None, is_of_response: bool) -> None:
        self.member = member
        self.arguments = arguments
        self.is_of_response = is_of_response

    def is_same(self, other: Read) -> bool:
        return self.member == other.member and self.arguments == other.arguments and self.is_of_response == other.is_of_response

    def key(self, given: HookInput) -> object:
        """Return a hashable value that is equal for two requests only if the hook would read the same."""
        value = getattr(given.response_view() if self.is_of_response else given.view(), self.member)
        if self.arguments is not None:
            value = value(*self.arguments)
        return tuple(value) if isinstance(value, list) else value


class _Service(Read):
    def key(self, given: HookInput) -> object:
        return given.service


class _Outbound(Read):
    def key(self, given: HookInput) -> object:
        return given.outbound


class _Internal(Read):
    def key(self, given: HookInput) -> object:
        return given.internal


class _Method(Read):
    def key(self, given: HookInput) -> object:
        return given.head.method


class _IsTunnel(Read):
    def key(self, given: HookInput) -> object:
        return given.head.method == b"CONNECT"


class _HasBody(Read):
    def key(self, given: HookInput) -> object:
        return given.head.has_body


class _Status(Read):
    def key(self, given: HookInput) -> object:
        return given.status


class _Header(Read):
    def __init__(self, member: str, arguments: tuple[Any, ...], is_of_response: bool) -> None:
        super().__init__(member, arguments, is_of_response)
        self._name: bytes = arguments[0].lower().encode("latin-1")

    def key(self, given: HookInput) -> object:
        return value_of(given.edited_response_fields() if self.is_of_response else given.head.fields, self._name)


class _ClientHeadersLike(Read):
    def __init__(self, member: str, arguments: tuple[Any, ...], is_of_response: bool) -> None:
        super().__init__(member, arguments, is_of_response)
        self._spellings = Spellings(frozenset([name.lower().encode("latin-1") for name in arguments[0]]))

    def key(self, given: HookInput) -> object:
        return super().key(given) if self._spellings.is_among(given.head.fields) else None


_DIRECT_READS: Final[dict[str, Any]] = {
    "service": _Service,
    "outbound": _Outbound,
    "internal": _Internal,
    "method": _Method,
    "is_tunnel": _IsTunnel,
    "has_body": _HasBody,
    "status": _Status,
    "header": _Header,
    "client_headers_like": _ClientHeadersLike,
}


class Reads:
    """What one call of a hook has read, in order."""

    def __init__(self) -> None:
        self.reads: list[Read] = []
        self.is_complete = True
        """False once the hook has read something that no key can stand for. Later reads are left out."""
        self.expires_at = NEVER

    def add(self, member: str, arguments: tuple[Any, ...] | None, is_of_response: bool) -> None:
        if not self.is_complete:
            return
        for known in self.reads:
            if known.member == member and known.arguments == arguments and known.is_of_response == is_of_response:
                return
        self.reads.append(_DIRECT_READS.get(member, Read)(member, arguments, is_of_response))


class Node:
    """A branch, which has `read` and `children`, or a leaf."""

    def __init__(self) -> None:
        self.read: Read | None = None
        self.children: dict[object, Node] | None = None
        self.has_result = False
        """False in the leaf of requests for which the hook must be called each time."""
        self.result: object = None
        self.expires_at = NEVER


class MemoBudget:
    """The memory that the memos of an agent's plugins share."""

    def __init__(self) -> None:
        self.bytes_max = TABLES_BYTES_MAX
        self.used_bytes = 0
        self.clear: Callable[[], None] | None = None
        """Empties them all."""

    def resize(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        if self.clear is not None and self.used_bytes > bytes_max * EXCESS_MAX:
            self.clear()


class ResultMemo:
    """The remembered results of one hook of one plugin."""

    def __init__(self, budget: MemoBudget) -> None:
        self._budget = budget
        self._root: Node | None = None
        self._bytes = 0
        self._results = 0
        self._lookups = 0

    def clear(self) -> None:
        self._budget.used_bytes -= self._bytes
        self._root = None
        self._bytes = 0
        self._results = 0
        self._lookups = 0

    def find(self, given: HookInput) -> Node | None:
        """Return the request's leaf, unless it has expired."""
        self._lookups += 1
        node = self._root
        while node is not None:
            read, children = node.read, node.children
            if read is None or children is None:
                return node if node.expires_at == NEVER or _WALL_CLOCK() < node.expires_at else None
            node = children.get(read.key(given))
        return None

    def make_room(self) -> bool:
        """Return whether another result may be added."""
        if self._is_full() and self._lookups >= USES_PER_RESULT * self._results:
            self.clear()
        return not self._is_full()

    def _is_full(self) -> bool:
        return self._bytes >= GUARANTEED_BYTES and self._budget.used_bytes >= self._budget.bytes_max

    def _charge(self, size: int) -> None:
        self._bytes += size
        self._budget.used_bytes += size

    def add(self, given: HookInput, reads: Reads, result: object, result_bytes: int) -> None:
        if reads.expires_at <= _WALL_CLOCK():
            return
        node = self._root
        if node is None:
            node = Node()
            self._root = node
        for read in reads.reads:
            child = self._child(node, read, given)
            if child is None:
                self.clear()
                return
            node = child
        node.read = None
        node.children = None
        node.has_result = reads.is_complete
        node.result = result if reads.is_complete else None
        node.expires_at = reads.expires_at
        self._charge(LEAF_BYTES + result_bytes)
        self._results += 1

    def _child(self, node: Node, read: Read, given: HookInput) -> Node | None:
        """Return the next node on the request's branch, or None if the hook has read something else here before."""
        known, children = node.read, node.children
        if known is None or children is None:
            children = {}
            node.read = read
            node.children = children
            node.result = None
            self._charge(BRANCH_BYTES)
        elif not known.is_same(read):
            return None
        key = read.key(given)
        child = children.get(key)
        if child is None:
            child = Node()
            children[key] = child
            self._charge(len(key) if isinstance(key, bytes) else len(repr(key)))
        return child
