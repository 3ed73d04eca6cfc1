"""The steps around a hook's call that use its memo, if it has one."""

from typing import Any, Final

from agent.core.http.fields import Field
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.plugins.changes import CheckedAnswer, RequestEdit
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.memo import Node, Reads, ResultMemo
from agent.proxy.plugins.traced_views import TracedView

FIELD_BYTES: Final = 150


def find(memo: ResultMemo | None, given: HookInput) -> Node | None:
    return None if memo is None else memo.find(given)


def start_reads(memo: ResultMemo | None, leaf: Node | None) -> Reads | None:
    """Return where to note a call's reads, if its result may be remembered."""
    return Reads() if memo is not None and leaf is None and memo.make_room() else None


def traced(view: Any, reads: Reads | None) -> Any:
    return view if reads is None else TracedView(view, reads)


def remember(memo: ResultMemo | None, given: HookInput, reads: Reads | None, checked: object) -> None:
    """A refusal is never remembered, so that bad credentials cannot fill the memo. A body, check or filter is for one request."""
    if memo is None or reads is None or isinstance(checked, CheckedAnswer):
        return
    size = 0
    if isinstance(checked, RequestEdit):
        if checked.body is not None or checked.body_check is not None or checked.response_filter is not None:
            return
        size = len(checked.cache_suffix) + _size_of(checked.written)
    elif isinstance(checked, HeaderEdits):
        size = _size_of(checked.written())
    memo.add(given, reads, checked, size)


def _size_of(fields: list[Field]) -> int:
    return sum([FIELD_BYTES + 2 * len(field.line) for field in fields])
