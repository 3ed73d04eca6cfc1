"""What one model call owes to one token limit.

A call pays for its prompt, and holds its possible output until it ends. Both come out of the bucket. A call that finds the bucket emptied
only by holds waits for them, because most return nearly whole.
"""

from collections.abc import Callable
from functools import partial
from secrets import token_hex
from typing import Any, Final

from agent.proxy.exchange import Exchange
from agent.proxy.inference.forward import has_memory
from agent.proxy.routing.ratelimit import HELD, NO_HOLD, Hold, Limiter

WAIT_S: Final = 10.0
POLL_S: Final = 0.05
"""Only a bucket's oldest waiting call polls."""
WAITING_MAX: Final = 256
RETRY_AFTER_S: Final = 1.0
"""For a call that could not wait any longer."""


class TokenCharge:
    """Charges the agent's own bucket, and the shared one if the limit has one. The own bucket alone applies while Redis is unreachable."""

    def __init__(self, exchange: Exchange, limiter: Limiter) -> None:
        self.limiter = limiter
        self._exchange = exchange
        self._path = exchange.path
        self._key = limiter.key_of(exchange.keyed_head(), exchange.connection.client)
        self._prepaid = 0 if exchange.tunnel else 1
        """What the pipeline took from the agent's own bucket when the request's head arrived."""
        self._spent = self._prepaid
        self._held = 0
        self._shared = self._path.shared_limits if limiter.shared else None
        self._shared_spent = 0
        self._shared_hold = NO_HOLD
        self._wait_ends = 0.0
        self._timer: Any = None
        self._retry: Callable[[], None] | None = None
        """Set while the call is in the bucket's queue."""

    def has_same_bucket(self, other: TokenCharge) -> bool:
        same_name = self.limiter.shared != "" and self.limiter.shared == other.limiter.shared
        return (same_name or self.limiter is other.limiter) and self._key == other._key

    def reserve(self, prompt: int, output: int, done: Callable[[float], None]) -> None:
        """Charge the prompt and hold the output, unless the bucket is empty. `done` receives 0, or the seconds after which to retry.

        The bucket is checked again, because other requests may have emptied it while this one's body arrived.
        """
        exchange = self._exchange
        self._wait_ends = self._path.now + WAIT_S
        if exchange.deadline > 0.0:
            self._wait_ends = min(self._wait_ends, exchange.deadline)
        if self._key in self.limiter.waiting and not exchange.tunnel:
            self._wait(prompt, output, done)
        else:
            self._attempt(prompt, output, done)

    def _attempt(self, prompt: int, output: int, done: Callable[[float], None]) -> None:
        self._stop_timer()
        if self._exchange.over:
            self._finish(done, RETRY_AFTER_S)
            return
        wait_s = self.limiter.debt_s(self._key, self._path.clock())
        if wait_s != 0.0:
            self._on_verdict(prompt, output, done, wait_s)
            return
        self._charge_own(prompt, output)
        if self._shared is None:
            self._finish(done, 0.0)
            return
        self._shared_hold = Hold(token_hex(8), output)
        on_reply = partial(self._on_shared_reply, prompt, output, done)
        self._shared.reserve(self.limiter, self._key, prompt, self._shared_hold, on_reply)

    def _on_shared_reply(self, prompt: int, output: int, done: Callable[[float], None], wait_s: float | None) -> None:
        self._path.clock()
        if wait_s == 0.0:
            self._shared_spent += prompt
        elif wait_s is not None:
            self._shared_hold = NO_HOLD
            self._charge_own(self._prepaid, 0)
        self._on_verdict(prompt, output, done, wait_s or 0.0)

    def _on_verdict(self, prompt: int, output: int, done: Callable[[float], None], wait_s: float) -> None:
        if wait_s == HELD:
            self._wait(prompt, output, done)
        else:
            self._finish(done, wait_s)

    def _wait(self, prompt: int, output: int, done: Callable[[float], None]) -> None:
        path, waiting = self._path, self.limiter.waiting
        left_s = self._wait_ends - path.now
        has_room = self._retry is not None or (len(waiting.get(self._key, ())) < WAITING_MAX and has_memory(path))
        if left_s <= 0.0 or not has_room or self._exchange.tunnel:  # a socket's response has already started
            self._finish(done, RETRY_AFTER_S)
            return
        queue = waiting.setdefault(self._key, [])
        if self._retry is None:
            self._retry = partial(self._attempt, prompt, output, done)
            queue.append(self)
        if queue[0] is self:
            self._timer = path.loop.call_later(POLL_S, self._retry)
        else:
            self._timer = path.loop.call_later(left_s, self._finish, done, RETRY_AFTER_S)

    def _finish(self, done: Callable[[float], None], wait_s: float) -> None:
        self._stop_timer()
        if self._retry is not None:
            self._leave_queue()
        done(wait_s)

    def _leave_queue(self) -> None:
        self._retry = None
        queue = self.limiter.waiting[self._key]
        was_first = queue[0] is self
        queue.remove(self)
        if not queue:
            del self.limiter.waiting[self._key]
        elif was_first and isinstance(queue[0], TokenCharge):
            queue[0].take_turn()

    def take_turn(self) -> None:
        """Called when this call has become the oldest in the queue."""
        self._stop_timer()
        assert self._retry is not None
        self._timer = self._path.loop.call_soon(self._retry)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def set_total(self, tokens: int) -> None:
        """Correct the charge, and release the hold. The bucket may go into debt."""
        self._charge_own(tokens, 0)
        change = tokens - self._shared_spent
        if self._shared is not None and (self._shared_hold.tokens > 0 or abs(change) > 1):  # a refused call is not worth a round trip
            self._shared.charge(self.limiter, self._key, change, self._shared_hold)
            self._shared_spent = tokens
            self._shared_hold = NO_HOLD

    def _charge_own(self, spent: int, held: int) -> None:
        now = self._path.now
        self.limiter.charge(self._key, spent + held - self._spent - self._held, now)
        self.limiter.mark_held(self._key, held - self._held)
        self._spent, self._held = spent, held
