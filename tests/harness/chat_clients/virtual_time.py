"""Runs chat's asynchronous parts in virtual time and without threads."""

import asyncio
from concurrent.futures import Executor, Future
from functools import wraps

from tests.harness.simulated_loop import SimulatedLoop


class InlineExecutor(Executor):
    def submit(self, work, /, *arguments):
        future = Future()
        try:
            future.set_result(work(*arguments))
        except Exception as error:
            future.set_exception(error)
        return future


class ThreadlessLoop(SimulatedLoop):
    offloaded = 0
    """How many calls would have run on a thread."""

    def time(self):
        return 1000 + super().time()

    def run_in_executor(self, executor, work, *arguments):
        self.offloaded += 1
        return asyncio.wrap_future(InlineExecutor().submit(work, *arguments), loop=self)


def simulate(work):
    with asyncio.Runner(loop_factory=ThreadlessLoop) as runner:
        return runner.run(work)


def now():
    return asyncio.get_running_loop().time()


async def offloads(work):
    """How often it uses a thread."""
    loop = asyncio.get_running_loop()
    before = loop.offloaded
    await work
    return loop.offloaded - before


def in_virtual_time(test):
    """Decorates an asynchronous test."""
    return wraps(test)(lambda **arguments: simulate(test(**arguments)))
