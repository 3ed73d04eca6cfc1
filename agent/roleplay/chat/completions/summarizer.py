"""Has the model summarize the turns that have left a chat's prompt, in the background.

Each stretch of messages adds a few sentences to the summary. Only a summary that has grown too long is rewritten, since a model loses
some facts each time. The owner stores a summary only if its sources are unchanged (`handlers.summaries`).
"""

import asyncio
import time
from typing import Final
from urllib.parse import quote

from msgspec.json import encode

from agent.documents.search.words import sentences_of
from agent.roleplay.chat.completions.model_output import ModelOutput
from agent.roleplay.chat.conversations.lines import USER
from agent.roleplay.chat.model_server import ModelServer
from agent.roleplay.chat.personas.context_model import Line
from agent.roleplay.chat.personas.model import GENERATED_BY, USAGE
from agent.roleplay.chat.personas.summary_model import SummaryStep, SummaryWork
from agent.roleplay.chat.pipeline.provider_errors import anyone_refuses
from agent.roleplay.chat.prompts.assemble import Draft
from agent.roleplay.chat.prompts.quotes import one_line, plain_name
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN
from agent.roleplay.chat.scoring.fingerprints import without_reasoning
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.roleplay.chat.usage.ledger import Ledger
from agent.runtime.api.errors import ApiError
from agent.runtime.local_request import ResponseError
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

RUNNING_MAX: Final = 4
"""Further chats wait for their next turn, and so does the rest of a long import after `STRETCHES_MAX`."""
STRETCHES_MAX: Final = 8
STRETCH_BYTES: Final = 6000
SUMMARY_BYTES: Final = 2400
SUMMARY_SHARE: Final = 0.25
"""Of a known window."""
THINKING_TOKENS: Final = 2000
"""A call that has spent its tokens on reasoning is repeated with this many more."""
MODEL_TIMEOUT_S: Final = 600.0
GAP: Final = "…"
"""Stands for a first stretch that moderation refuses. Such a stretch is skipped, or the summary would end there for good."""
_NOTE: Final = (
    "List the facts in this part of a story that matter later: names, promises, secrets, injuries, and things that were found or hidden. "
    "Leave out scenery and small talk. Write at most three short sentences, in the story's language."
)
_SHORTEN: Final = "Shorten these notes on a story to at most {words} words. Keep every name, promise and secret, and the notes' language."


def _transcript(lines: list[Line], draft: Draft) -> str:
    def speaker(line: Line) -> str:
        if draft.cast.is_group:
            return line.author_name or line.author
        return line.author_name or (draft.user_name if line.role == USER else draft.cast.speaker_name)

    return "\n".join(f"{plain_name(speaker(line))}: {one_line(line.text)}" for line in lines if line.text)


def _whole_sentences(text: str, room_bytes: int) -> str:
    """The last ones that fit."""
    sentences = sentences_of(text)
    while len("".join(sentences).encode()) > room_bytes:
        del sentences[0]
    return one_line("".join(sentences))


class Summarizer:
    def __init__(self, server: ModelServer, routes: RouteCaller, ledger: Ledger, timeout_s: float, log: Logger) -> None:
        self.tasks = TaskSet()
        self._server = server
        self._routes = routes
        self._ledger = ledger
        self._timeout_s = timeout_s
        self._log = log
        self._running: set[tuple[str, str]] = set()

    def start(self, persona: str, draft: Draft, before: str) -> None:
        """Summarize what precedes the message `before`."""
        chat = persona, draft.conversation
        if chat not in self._running and len(self._running) < RUNNING_MAX:
            self._running.add(chat)
            self.tasks.start(self._run(persona, draft._replace(messages=[], encoded=()), before))

    async def _run(self, persona: str, draft: Draft, before: str) -> None:
        calls = PersonaCalls(self._routes, persona, b"", self._timeout_s)
        stretch_bytes = min(STRETCH_BYTES, (draft.window.limit_bytes or 2 * STRETCH_BYTES) // 2) or 1
        try:
            work = await calls.advance_summary(SummaryStep(draft.conversation, before, stretch_bytes))
            for _ in range(STRETCHES_MAX):
                if not work.lines:
                    return
                text = await self._extended(work, draft)
                work = await calls.advance_summary(SummaryStep(draft.conversation, before, stretch_bytes, text, work.basis))
        except (ApiError, ResponseError, TimeoutError) as error:
            self._log.warning("summary_failed", persona=persona, reason=str(error) or "timeout")
        finally:
            self._running.remove((persona, draft.conversation))

    async def _extended(self, work: SummaryWork, draft: Draft) -> str:
        room_bytes = min(SUMMARY_BYTES, int(SUMMARY_SHARE * (draft.window.limit_bytes or SUMMARY_BYTES / SUMMARY_SHARE)))
        notes = await self._ask(draft, _transcript(work.lines, draft), _NOTE, room_bytes // 3)
        text = f"{work.summary} {notes}".strip() or GAP
        if len(text.encode()) > room_bytes:
            text = await self._ask(draft, text, _SHORTEN.format(words=room_bytes // 10), room_bytes * 3 // 4) or text
        return _whole_sentences(text, room_bytes) or text[: room_bytes // 4]

    async def _ask(self, draft: Draft, text: str, task: str, reply_bytes: int) -> str:
        """Empty if the text is refused. Raises ResponseError or TimeoutError."""
        tokens = max(reply_bytes // BYTES_PER_TOKEN, 16)
        for max_tokens in (tokens, tokens + THINKING_TOKENS):
            output = await self._complete(draft, f"{text}\n\n{task}", max_tokens)
            if output is None:
                return ""
            if reply := one_line(without_reasoning("".join(output.new_text))):
                is_cut = output.metadata.get("finish_reason") == "length"
                return ("".join(sentences_of(reply)[:-1]).strip() or reply) if is_cut else reply
        raise ResponseError("the model's reply has no text")

    async def _complete(self, draft: Draft, content: str, max_tokens: int) -> ModelOutput | None:
        model = draft.character.model
        body = encode({"model": model, "messages": [{"role": USER, "content": content}], "max_tokens": max_tokens})
        headers = {"X-User-Id": quote(draft.cast.user, safe="@")}
        output = ModelOutput()
        started_at = time.time()
        async with asyncio.timeout(MODEL_TIMEOUT_S), self._server.post(model, body, headers) as response:
            if response.head.status != 200:
                if anyone_refuses(response.head.status, await response.read()):
                    return None
                raise ResponseError(f"the model responded with status {response.head.status}")
            output.read_body(await response.read())
        metadata = {GENERATED_BY: model, **output.metadata, USAGE: output.usage(len(body))}
        await self._ledger.charge(draft.cast.user, metadata, started_at, self._timeout_s)
        return output
