"""Runs long reads beside the storage thread, so that requests do not wait for them."""

import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

PAUSE_FACTOR: Final = 2.0
"""After each step, the thread leaves the interpreter to requests for this many times the CPU time that it used."""


class Background:
    """Runs each step at once, on the caller's thread. Simulations use it as it is."""

    def submit[T](self, step: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        try:
            future.set_result(step())
        except Exception as error:
            future.set_exception(error)
        return future


class BackgroundThread(Background):
    """Runs the steps in order, and calls `on_done` after each. The thread starts with the first."""

    def __init__(self, on_done: Callable[[], None]) -> None:
        self._on_done = on_done
        self._executor = ThreadPoolExecutor(1, "documents-background")

    def submit[T](self, step: Callable[[], T]) -> Future[T]:
        future = self._executor.submit(_paced, step)
        future.add_done_callback(lambda _: self._on_done())
        return future

    def close(self) -> None:
        self._executor.shutdown(wait=False)


def _paced[T](step: Callable[[], T]) -> T:
    began = time.thread_time()
    result = step()
    time.sleep((time.thread_time() - began) * PAUSE_FACTOR)
    return result
