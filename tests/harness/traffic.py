"""Continuous traffic in which no request may fail."""

import threading
from concurrent.futures import ThreadPoolExecutor

from tests.harness.wait import wait_until

BOUND_S = 180


class Traffic:
    """A context manager that repeats each step in a thread of its own, and raises the first error. A step takes its round's number."""

    def __init__(self, *steps, pause_s=0.03):
        self._pause_s = pause_s
        self.rounds = dict.fromkeys(steps, 0)
        self._done = threading.Event()
        self._pool = ThreadPoolExecutor(len(steps))
        self._loops = [self._pool.submit(self._repeat, step) for step in steps]

    def _repeat(self, step):
        while not self._done.wait(self._pause_s):
            step(self.rounds[step])
            self.rounds[step] += 1

    def until(self, condition, what):
        """Wait for the condition, and then for a whole further round of each step."""
        self._wait(condition, what)
        before = dict(self.rounds)
        self._wait(lambda: all(self.rounds[step] > count + 1 for step, count in before.items()), f"traffic after {what}")

    def _wait(self, condition, what):
        wait_until(lambda: any(loop.done() for loop in self._loops) or condition(), what, BOUND_S, interval_s=0.1)
        self._raise_errors()

    def _raise_errors(self):
        for loop in self._loops:
            if loop.done():
                loop.result()

    def __enter__(self):
        try:
            self.until(lambda: True, "the start")
        except BaseException:
            self._done.set()
            raise
        return self

    def __exit__(self, *_):
        self._done.set()
        self._pool.shutdown()
        self._raise_errors()
