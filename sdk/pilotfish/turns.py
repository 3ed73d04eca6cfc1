"""One exchange with a persona, in two requests: one stores the question and returns the context, and one ends the reply."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Self

from pilotfish.context import Context
from pilotfish.replies import Page, ReplyWriter

WriterFactory = Callable[[str, Callable[[], Awaitable[Page]]], ReplyWriter]


async def _already_started(reply: Page) -> Page:
    return reply


class Turn:
    """Entering its `async with` block stores the question. Leaving it completes the reply, and an exception interrupts it."""

    def __init__(self, begin: Callable[[], Awaitable[Page]], new_writer: WriterFactory) -> None:
        self.conversation: str = ""
        self.context: Context = Context([], [], [])
        """The parts of the prompt."""
        self.dropped: list[str] = []
        """The IDs of the old messages that retention dropped for this turn."""
        self.shed: str = ""
        """`recall` if an overload or a failure has left `context` empty. Else `background` or empty."""
        self._begin = begin
        self._new_writer = new_writer
        self._reply: ReplyWriter | None = None

    @property
    def messages(self) -> list[Any]:
        """The whole prompt, in OpenAI's chat format."""
        return self.context.messages

    @property
    def reply(self) -> ReplyWriter:
        """The persona's live reply."""
        if self._reply is None:
            raise RuntimeError("use the reply inside the turn's `with` block")
        return self._reply

    async def __aenter__(self) -> Self:
        start = await self._begin()
        self.conversation = start["conversation"]
        self.context = Context.of(start["context"])
        self.dropped = start["dropped"]
        self.shed = start["shed"]
        self._reply = self._new_writer(
            self.conversation, partial(_already_started, {**start["reply"], "prompt": start["context"].get("prompt")})
        )
        await self._reply.__aenter__()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None = None, *_: object) -> None:
        await self.reply.__aexit__(kind, error)
