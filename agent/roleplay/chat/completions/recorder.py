"""Writes a model's output into the turn's live reply, and ends it. The client's stream never waits for it."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from msgspec import MsgspecError
from msgspec.json import decode

from agent.core.json_depth import is_deeper
from agent.documents.crdt.editor import VALUE_DEPTH_MAX
from agent.roleplay.chat.completions.model_output import ModelOutput
from agent.roleplay.chat.conversations.payloads import storable_payload
from agent.roleplay.chat.personas.model import TOLD, Metadata
from agent.roleplay.chat.transcripts.messages import ASSISTANT
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import OpenReply
from agent.runtime.api.errors import ApiError
from pilotfish.errors import SidecarError, error_of
from pilotfish.replies import Page, ReplyWriter

FLUSH_INTERVAL_S: Final = 0.05
INPUT_DEPTH_MAX: Final = VALUE_DEPTH_MAX - 5
"""A stored message holds a tool call's input at `alternatives[].parts[].input`."""


def _tool_part(call: dict[str, Any]) -> dict[str, Any]:
    """Arguments that are invalid JSON, or nested too deeply to store, stay text."""
    function = call["function"]
    arguments = function["arguments"]
    if not is_deeper(arguments.encode(), INPUT_DEPTH_MAX):
        with suppress(MsgspecError):
            arguments = decode(arguments)
    return {"type": "tool_call", "id": call["id"], "name": function["name"], "input": arguments}


class Recorder:
    def __init__(self, calls: PersonaCalls) -> None:
        self.output = ModelOutput()
        self.told: Metadata = {}
        self.taken_bytes = 0
        """Of the text and reasoning that have moved from `output` into the reply."""
        self.is_empty = False
        """The reply has ended without any output."""
        self._loop = asyncio.get_running_loop()
        self.stopped: asyncio.Future[None] = self._loop.create_future()
        """Done when a participant has stopped or deleted the reply."""
        self._calls = calls
        self._conversation = ""
        self._prefill = ""
        """Until it has been written."""
        self._writer: ReplyWriter | None = None
        self._is_posting = False
        """The writer has a request in flight, so it has no use for more output yet."""
        self._ended = asyncio.Event()

    def on_output(self) -> None:
        """Takes what `output` has gained. The writer reports a failure when the reply ends."""
        if self._writer is not None and not self._is_posting:
            with suppress(SidecarError):
                self._flush(self._writer, is_last=False)

    def is_over(self) -> bool:
        """Tell whether the reply has ended or failed, although it may not be stored yet."""
        self.output.read_deferred()
        return self._ended.is_set() or self.output.has_failed

    def end(self) -> None:
        """No more output follows."""
        self.output.read_deferred()
        self._ended.set()

    async def wait_ended(self) -> None:
        await self._ended.wait()

    async def record(self, conversation: str, reply: OpenReply, before_end: Callable[[], Awaitable[None]] | None = None) -> None:
        """Runs until the reply is stored. Raises ApiError or SidecarError."""
        self._conversation = conversation
        self._prefill = reply.prefill

        async def start() -> Page:
            return {"id": reply.id, "alternative": reply.alternative}

        async with ReplyWriter(self._post, {}, start=start, post=self._post, idle_timeout_s=float("inf")) as writer:
            self._writer = writer
            self.on_output()
            await self._ended.wait()
            self._writer = None
            if before_end is not None:
                await before_end()
            self._flush(writer, is_last=True)
            await self._finish(writer, reply)

    async def _post(self, tokens: dict[str, Any], **reply: str) -> Page:
        self._is_posting = True
        try:
            return await self._write(tokens, reply)
        finally:
            self._is_posting = False
            self.on_output()

    async def _write(self, tokens: dict[str, Any], reply: dict[str, str]) -> Page:
        try:
            response = await self._calls.write_reply(self._conversation, tokens, reply)
        except ApiError as error:
            if error.status == 404:
                self._on_stopped()
            raise error_of(error.status, error.document(), None) from None
        if response["status"] == "stopped":
            self._on_stopped()
        if response.get("watched", True) and not self._ended.is_set():
            await asyncio.sleep(FLUSH_INTERVAL_S)  # the next request then carries several tokens
        return response

    def _on_stopped(self) -> None:
        if not self.stopped.done():
            self.stopped.set_result(None)

    def _flush(self, writer: ReplyWriter, *, is_last: bool) -> None:
        output = self.output
        output.read_deferred()
        if output.new_reasoning:
            reasoning = "".join(output.new_reasoning)
            writer.write_reasoning(reasoning)
            self.taken_bytes += len(reasoning.encode())
            output.new_reasoning.clear()
        text = "".join(output.new_text)
        may_become_prefill = len(text) < len(self._prefill) and self._prefill.startswith(text)  # some servers repeat it
        if text and (is_last or not may_become_prefill):
            writer.write(text if text.startswith(self._prefill) else self._prefill + text)
            self._prefill = ""
            self.taken_bytes += len(text.encode())
            output.new_text.clear()

    async def _delete(self, reply: OpenReply) -> None:
        """Delete an empty reply, but not the version that a retry has added to it meanwhile."""
        await self._calls.delete_version(self._conversation, reply.id, reply.alternative, or_message=True)

    async def _is_only_version(self, reply: OpenReply) -> bool:
        latest = await self._calls.history(self._conversation, 1)
        return [one.id for message in latest for one in message.versions()] == [reply.alternative]

    async def _finish(self, writer: ReplyWriter, reply: OpenReply) -> None:
        """A reply without any output is removed. Interrupting does that for a regeneration."""
        calls = self.output.tool_calls
        is_empty = self.is_empty = not (writer.text or writer.parts or calls)
        if is_empty and reply.alternative == reply.id:
            await self._delete(reply)
            writer.status = "deleted"
            return
        payload = None
        if calls:
            payload = storable_payload({"role": ASSISTANT, "content": writer.text or None, "tool_calls": calls}, writer.text)
        for call in calls:
            writer.write_part(_tool_part(call))
        if is_empty:
            await writer.interrupt()
            with suppress(ApiError):  # the turn is stored, and at worst an empty reply stays
                if await self._is_only_version(reply):  # the request that it retried has failed too
                    await self._delete(reply)
            return
        end = writer.finish if self.output.is_complete else writer.interrupt
        await end(payload=payload, metadata=reply.metadata | self.output.metadata | ({TOLD: self.told} if self.told else {}))
