"""Drives the gossip core on the event loop with one timer, keeping inputs and effects in order."""

import asyncio
import time
import traceback
from collections import deque
from collections.abc import Callable
from typing import Final

from agent.cluster.gossip.core import GossipCore
from agent.cluster.gossip.io import Effect, Input, Invalidate, Publish, Wake
from agent.cluster.transport.driver import TIMER_SLACK_S
from agent.runtime.log import Logger

WAITING_MAX: Final = 10_000
"""Limit on inputs queued while effects are executing."""


class Gossiper:
    """`carry_out` executes each effect. If it calls `feed`, the input waits until the current step's effects are done."""

    def __init__(self, core: GossipCore, carry_out: Callable[[Effect], None], log: Logger) -> None:
        self.core = core
        self.faults = 0
        self._apply_effects = carry_out
        self._log = log
        self._inputs: deque[Input] = deque()
        self._executing = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")
        self._running = False

    def start(self) -> None:
        self._running = True
        self._set_timer()

    def stop(self) -> None:
        self._running = False
        if self._timer is not None:
            self._timer.cancel()

    def order(self, order: Invalidate | Publish) -> tuple[Effect, ...]:
        """Run a local command, and both execute and return its effects. Raises ValueError if it is invalid."""
        effects = self.core.step(time.monotonic(), order)
        if self._executing:
            asyncio.get_running_loop().call_soon(self._execute, effects)
        else:
            self._execute(effects)
            self._drain_inputs()
        return effects

    def feed(self, item: Input) -> None:
        """Process an external input. Exceptions from the core are logged, not raised."""
        if not self._running or len(self._inputs) >= WAITING_MAX:
            return
        self._inputs.append(item)
        if not self._executing:
            self._drain_inputs()

    def _drain_inputs(self) -> None:
        while self._inputs:
            item = self._inputs.popleft()
            try:
                effects = self.core.step(time.monotonic(), item)
            except Exception:
                self._fault(type(item).__name__)
                continue
            self._execute(effects)
        self._set_timer()

    def _execute(self, effects: tuple[Effect, ...]) -> None:
        nested = self._executing
        self._executing = True
        try:
            for effect in effects:
                try:
                    self._apply_effects(effect)
                except Exception:
                    self._fault(type(effect).__name__)
        finally:
            self._executing = nested

    def _fault(self, where: str) -> None:
        self.faults += 1
        self._log.error("gossip_fault", where=where, text=traceback.format_exc(limit=-4))

    def _set_timer(self) -> None:
        if not self._running:
            return
        due = self.core.next_wake()
        if due < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = due
            self._timer = asyncio.get_running_loop().call_later(max(due - time.monotonic(), 0.0) + TIMER_SLACK_S, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_at = float("inf")
        if time.monotonic() >= self.core.next_wake():
            self.feed(Wake())
        else:
            self._set_timer()
