"""Lets blocking code call the asynchronous client, even from inside another event loop.

There are two ways. `run` hands a coroutine to the SDK's thread. `run_inline` spares a plain request that hop: it steps the coroutine
in the calling thread, where the transport uses a blocking socket and so never suspends. Either way, the same code retries and raises.
"""

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from contextvars import ContextVar, copy_context
from typing import Any, Final

from pilotfish.loop_thread import LoopThread, Undo
from pilotfish.process import STATE_LOCK, detect_fork, leave_to_parent, native, reset_after_fork

END: Final = object()
READ_AHEAD: Final = 100
INLINE_CALLER: Final[ContextVar["Portal | None"]] = ContextVar("pilotfish_inline_caller", default=None)
"""Set while a coroutine runs inline. It must then use `sleep` and `on_loop` in place of anything that needs an event loop."""
BLOCKING_CALLER: Final[ContextVar[int]] = ContextVar("pilotfish_blocking_caller", default=0)
"""The thread or greenlet that waits for a coroutine on the SDK's thread."""


class Interrupted(BaseException):
    """Carries an exception of the application's signal handler past the retries, which would take it for a failed attempt."""

    def __init__(self, error: Exception) -> None:
        self.error = error


def current_caller() -> object:
    """Identify the application's thread, greenlet or task for which a coroutine runs."""
    if INLINE_CALLER.get() is not None:
        return threading.get_ident()
    return BLOCKING_CALLER.get() or asyncio.current_task()


async def sleep(seconds: float) -> None:
    if INLINE_CALLER.get() is None:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)  # noqa: ASYNC251 - the caller is blocking


async def on_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Await a coroutine that needs the event loop."""
    portal = INLINE_CALLER.get()
    return await work if portal is None else portal.run(work)


class Portal:
    """Thread-safe. It starts its thread when it first needs it, and again in a forked child."""

    def __init__(self) -> None:
        self._thread: LoopThread | None = None
        self._workers: ThreadPoolExecutor | None = None
        self._starting: AbstractContextManager[object] | None = None
        self._first_process = 0
        reset_after_fork(self)

    def after_fork(self) -> None:
        leave_to_parent(self._thread, self._workers)
        self._thread = self._workers = self._starting = None

    @property
    def is_anothers(self) -> bool:
        """Whether a parent process has used this portal."""
        return self._first_process not in (0, os.getpid())

    def _running(self) -> LoopThread:
        detect_fork()
        with STATE_LOCK:
            if self._thread is not None:
                return self._thread
            # Under eventlet, other greenlets run while the thread starts, and only a lock made after its patches keeps them out.
            starting = self._starting = self._starting or native("_thread", "allocate_lock")()
        with starting, STATE_LOCK:
            if self._thread is None:
                self._first_process = self._first_process or os.getpid()
                self._thread = LoopThread()
            return self._thread

    def start(self) -> None:
        """Raises RuntimeError if the thread is not running and the interpreter refuses to start it."""
        self._running()

    def _is_own_thread(self) -> bool:
        detect_fork()
        return self._thread is not None and self._thread.is_current

    def _refuse_own_thread(self, work: Coroutine[Any, Any, Any]) -> None:
        if self._is_own_thread():
            work.close()
            raise RuntimeError("a Sidecar callback must not block on the same Sidecar: hand the work to another thread")

    def run[T](self, work: Coroutine[Any, Any, T], undo: Undo[T] | None = None) -> T:
        """Run a coroutine on the SDK's thread and return its result. KeyboardInterrupt cancels it."""
        self._refuse_own_thread(work)
        context = copy_context()
        context.run(INLINE_CALLER.set, None)
        context.run(BLOCKING_CALLER.set, threading.get_ident())
        return self._running().run(work, context, undo)

    def enter[T](self, manager: AbstractAsyncContextManager[T, Any]) -> T:
        """Enter a context manager, and exit it if the caller is interrupted before it has the result."""
        return self.enter_by(manager.__aenter__(), manager)

    def enter_by[T](self, work: Coroutine[Any, Any, T], manager: AbstractAsyncContextManager[Any, Any]) -> T:
        """The same for another coroutine that enters it."""
        return self.run(work, lambda _: _exit(manager))

    def acquire[M: AbstractAsyncContextManager[Any, Any]](self, work: Coroutine[Any, Any, M]) -> M:
        """Run a coroutine that returns a held lock, and release that if the caller is interrupted before it has the result."""
        return self.run(work, _exit)

    def run_inline[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that only sends requests, in the calling thread."""
        self._refuse_own_thread(work)
        token = INLINE_CALLER.set(self)
        try:
            work.send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        except Interrupted as interrupted:
            raise interrupted.error from None
        finally:
            INLINE_CALLER.reset(token)
        work.close()
        raise RuntimeError(f"{work!r} needs an event loop, so it cannot run inline")

    def call[T](self, function: Callable[[], T]) -> T:
        """Call a function on the SDK's thread and return its result."""

        async def call_there() -> T:
            return function()

        return function() if self._is_own_thread() else self.run(call_there())

    def start_worker(self, function: Callable[[], object]) -> None:
        """Call the application's blocking code in the background. Under gevent it runs in a greenlet of the calling thread."""
        with STATE_LOCK:
            workers = self._workers = self._workers or ThreadPoolExecutor(thread_name_prefix="pilotfish-worker")
        workers.submit(copy_context().run, function)

    async def run_async[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, without blocking the caller's event loop."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._running().loop))

    def iterate[T](self, source: AsyncIterator[T]) -> Iterator[T]:
        """Iterate lazily over an async iterator."""

        async def step() -> Any:
            return await anext(source, END)

        pinned = self.pinned()
        while (found := pinned.run(step())) is not END:
            yield found

    def iterate_stored[T](self, source: AsyncIterator[T]) -> Iterator[T]:
        """The same for a listing, whose items wait for no event. It reads ahead, since a hop between threads costs more than an item."""

        async def read_into(items: list[T]) -> Exception | None:
            try:
                async for item in source:
                    items.append(item)
                    if len(items) == READ_AHEAD:
                        break
            except Exception as error:
                return error
            return None

        pinned = self.pinned()
        while True:
            items: list[T] = []
            error = pinned.run(read_into(items))
            yield from items
            if error is not None:
                raise error
            if len(items) < READ_AHEAD:
                return

    def pinned(self) -> "Portal":
        """A portal for an object that stays on one event loop, and so cannot follow into a forked child."""
        detect_fork()
        return _PinnedPortal(self)

    def close(self) -> None:
        """Cancel the remaining tasks and stop the thread."""
        with STATE_LOCK:
            thread, self._thread = self._thread, None
            workers, self._workers = self._workers, None
        if workers is not None:
            workers.shutdown(wait=False, cancel_futures=True)
        if thread is not None:
            thread.stop()


async def _exit(manager: AbstractAsyncContextManager[Any, Any]) -> None:
    await manager.__aexit__(asyncio.CancelledError, asyncio.CancelledError(), None)


class _PinnedPortal(Portal):
    """It is pinned to the process in which its parent's thread first runs."""

    def __init__(self, parent: Portal) -> None:
        self._parent = parent
        self._thread = parent._thread

    def run[T](self, work: Coroutine[Any, Any, T], undo: Undo[T] | None = None) -> T:
        if self._thread is not None and self._thread.process != os.getpid():
            work.close()
            raise RuntimeError("this watch, room or iterator was opened before a fork: open one in each process")
        self._thread = self._running()
        return self._parent.run(work, undo)

    def _running(self) -> LoopThread:
        return self._parent._running()
