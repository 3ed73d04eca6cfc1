"""Writes a model's output into a live reply. The client's stream never waits for it."""

import asyncio
from typing import Any, Final

from msgspec import MsgspecError
from msgspec.json import decode

from agent.chat.completions.alignment import GENERATED_BY
from agent.chat.completions.chat_writer import ChatWriter, ReplyPlace, storable_payload
from agent.chat.completions.model_output import ModelOutput
from agent.chat.completions.transcript import ASSISTANT
from pilotfish.replies import ReplyWriter

FLUSH_INTERVAL_S: Final = 0.05


def _tool_part(call: dict[str, Any]) -> dict[str, Any]:
    function = call["function"]
    try:
        arguments = decode(function["arguments"])
    except (MsgspecError, RecursionError):
        arguments = function["arguments"]
    return {"type": "tool_call", "id": call["id"], "name": function["name"], "input": arguments}


class Recorder:
    def __init__(self, model: str, prefill: str) -> None:
        self.output = ModelOutput()
        self.stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when a participant has stopped or deleted the reply."""
        self._metadata = {GENERATED_BY: model}
        self._prefill = prefill
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def end(self) -> None:
        """No more output follows."""
        if not self._ended.done():
            self._ended.set_result(None)

    async def record(self, chat: ChatWriter, place: ReplyPlace) -> None:
        """Runs until the reply is stored. Raises SidecarError."""
        output = self.output
        while not (output.new_text or output.new_reasoning or output.tool_calls):
            if self._ended.done():
                return
            await asyncio.wait([self._ended], timeout=FLUSH_INTERVAL_S)
        async with self._writer(chat, place) as writer:
            if not "".join(output.new_text).startswith(self._prefill):  # some servers repeat it
                writer.write(self._prefill)
            while not self._ended.done():
                self._flush(writer)
                await asyncio.wait([self._ended], timeout=FLUSH_INTERVAL_S)
            self._flush(writer)
            await self._finish(writer)

    def _writer(self, chat: ChatWriter, place: ReplyPlace) -> ReplyWriter:
        replaced = place.alternative_to
        return chat.persona.stream_message(
            chat.conversation,
            chat.persona.name if replaced is None else replaced.author,
            user=chat.user,
            metadata=self._metadata,
            reply_to=place.reply_to,
            reply_to_version=place.reply_to_version,
            alternative_to=None if replaced is None else replaced.id,
            branch=replaced is not None,
        )

    def _flush(self, writer: ReplyWriter) -> None:
        for pieces, write in ((self.output.new_reasoning, writer.write_reasoning), (self.output.new_text, writer.write)):
            if pieces:
                write("".join(pieces))
                pieces.clear()
        if writer.status in ("stopped", "deleted") and not self.stopped.done():
            self.stopped.set_result(None)

    async def _finish(self, writer: ReplyWriter) -> None:
        payload = None
        if calls := list(self.output.tool_calls.values()):
            payload = storable_payload({"role": ASSISTANT, "content": writer.text or None, "tool_calls": calls}, writer.text)
        for call in calls:
            writer.write_part(_tool_part(call))
        end = writer.finish if self.output.is_complete else writer.interrupt
        await end(payload=payload, metadata=self._metadata | self.output.metadata)
