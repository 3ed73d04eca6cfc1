"""A background event loop that lets blocking code call the async client, even from inside another event loop."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import CancelledError
from typing import Any, Final, TypeVar

T = TypeVar("T")
END: Final = object()
CLOSE_S: Final = 5.0


class Portal:
    """Runs coroutines on a lazily started thread and blocks for their results. Thread-safe."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._starting = threading.Lock()
        self._process = 0

    def _running(self) -> asyncio.AbstractEventLoop:
        if self.is_anothers:
            raise RuntimeError("this Sidecar was used before a fork: create one in each process")
        with self._starting:
            if self._loop is None:
                self._process = os.getpid()
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=self._loop.run_forever, name="pilotfish-client", daemon=True)
                self._thread.start()
            return self._loop

    @property
    def is_anothers(self) -> bool:
        """Whether the loop was started before a fork and belongs to the parent process."""
        return self._loop is not None and self._process != os.getpid()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine and return its result. KeyboardInterrupt cancels it."""
        try:
            loop = self._running()
        except RuntimeError:
            work.close()
            raise
        if threading.current_thread() is self._thread:
            work.close()
            raise RuntimeError("a Sidecar callback must not block on the same Sidecar: hand the work to another thread")
        future = asyncio.run_coroutine_threadsafe(work, loop)
        try:
            return future.result()
        except CancelledError:
            raise RuntimeError("the Sidecar was closed during the call") from None
        except BaseException:
            future.cancel()
            raise

    def call(self, function: Callable[[], T]) -> T:
        """Call a function on the event loop's thread and return its result."""

        async def on_loop() -> T:
            return function()

        return function() if threading.current_thread() is self._thread else self.run(on_loop())

    async def run_async(self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, without blocking the caller's event loop."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._running()))

    def iterate(self, source: AsyncIterator[T]) -> Iterator[T]:
        """Iterate lazily over an async iterator."""

        async def step() -> Any:
            return await anext(source, END)

        while (found := self.run(step())) is not END:
            yield found

    def close(self) -> None:
        """Cancel the remaining tasks and stop the thread."""
        if self.is_anothers:
            return
        with self._starting:
            loop, self._loop = self._loop, None
            thread, self._thread = self._thread, None
        if loop is None or thread is None:
            return
        asyncio.run_coroutine_threadsafe(_cancel_all(), loop).result(CLOSE_S)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(CLOSE_S)
        loop.close()


async def _cancel_all() -> None:
    others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
