"""Names the event loop's tasks, and reports where they wait. The report has only names from the code, never a variable's value."""

import asyncio
from collections import Counter
from collections.abc import Coroutine
from itertools import batched
from types import FrameType
from typing import Any, Final, NamedTuple, TypedDict

TASKS_MAX: Final = 10_000
GROUPS_MAX: Final = 200
_FRAMES_MAX: Final = 30
_TASKS_PER_ITERATION: Final = 50


class SimilarTasks(TypedDict):
    """Tasks that run the same coroutine and wait at the same place."""

    coroutine: str
    count: int
    stack: list[str]
    """Innermost first. Compiled coroutines have no frames."""
    awaited_by: list[str]
    """The coroutines of the tasks that wait for these."""


class CallGraph(TypedDict):
    tasks: int
    omitted: int
    """The tasks that are in no group, because of the report's limits."""
    groups: list[SimilarTasks]


class _Position(NamedTuple):
    coroutine: str
    stack: tuple[str, ...]
    awaited_by: frozenset[str]


def name_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Name the loop's tasks after their coroutines, and from now on each new one that its creator does not name."""
    for task in asyncio.all_tasks(loop):
        task.set_name(_name_of(task.get_coro()))
    loop.set_task_factory(_named_task)


def _named_task[T](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T], /, **options: Any) -> asyncio.Task[T]:
    options["name"] = options.get("name") or _name_of(work)
    return asyncio.Task(work, loop=loop, **options)


async def call_graph() -> CallGraph:
    """Describe the running loop's tasks, with the largest groups first. Other tasks run meanwhile."""
    tasks = list(asyncio.all_tasks())
    counts: Counter[_Position] = Counter()
    for batch in batched(tasks[:TASKS_MAX], _TASKS_PER_ITERATION, strict=False):
        counts.update(_position(task) for task in batch)
        await asyncio.sleep(0)
    groups = [
        SimilarTasks(coroutine=position.coroutine, count=count, stack=list(position.stack), awaited_by=sorted(position.awaited_by))
        for position, count in counts.most_common(GROUPS_MAX)
    ]
    listed = sum(group["count"] for group in groups)
    return CallGraph(tasks=len(tasks), omitted=len(tasks) - listed, groups=groups)


def _position(task: asyncio.Task[Any]) -> _Position:
    name = _name_of(task.get_coro())  # a plugin may have put a user's name into the task's own
    try:
        graph = asyncio.capture_call_graph(task, limit=_FRAMES_MAX)
    except RecursionError:
        return _Position(name, (), frozenset({"a cycle of tasks"}))
    assert graph is not None
    stack = tuple(_place(entry.frame) for entry in graph.call_stack)
    waiters = [waiter.future for waiter in graph.awaited_by]
    awaited_by = frozenset(_name_of(waiter.get_coro()) for waiter in waiters if isinstance(waiter, asyncio.Task))
    return _Position(name, stack, awaited_by)


def _name_of(work: object) -> str:
    return getattr(work, "__qualname__", type(work).__name__)  # mypyc makes a class of each coroutine


def _place(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname} line {frame.f_lineno}"
