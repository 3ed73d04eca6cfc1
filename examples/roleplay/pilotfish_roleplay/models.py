"""The sources of the characters' words: any OpenAI-compatible server, or a script."""

import asyncio
import json
import re
from collections.abc import AsyncGenerator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

import aiohttp

from .words import asks_about_player, is_statement, topic_of, words_of

MODEL_URL: Final = "http://llm.test/v1"
"""The service `llm` in pilotfish.yaml."""
REPLY_TOKENS_MAX: Final = 400
SCRIPT: Final = {
    "dragon": ("Lower your voice, {player}. It has woken under the pass.", "The last party left without paying, {player}. None came back."),
    "gold": ("Now you have my attention, {player}. The best room is yours.", "Keep that purse out of sight, {player}."),
    "song": ("Sing, {player}, and your supper is free.", "Anything but the one about the miller, {player}."),
}
BARRELS: Final = 900
"""Asked to count them, the script goes on for minutes, which leaves time to reload the page or to stop it."""
SMALL_TALK: Final = ("Tell me more, {player}.", "Is that so, {player}? Sit down by the fire.")
_QUOTED: Final = re.compile(r"^(?:User[^:]*|- \d{4}-\d\d-\d\d): (.*)", re.MULTILINE)


@dataclass(frozen=True)
class Prompt:
    player: str
    messages: list[dict[str, Any]]
    """From the agent, in OpenAI's format."""
    attempt: int
    """How many replies the player's message already has."""


class Reasoning(str):
    """A piece of the model's reasoning, which is not part of its answer."""


class ModelError(Exception):
    """The model failed, or its reply was cut off."""


class Model(Protocol):
    name: str
    """Shown in the page. Empty for the script."""

    def reply(self, prompt: Prompt) -> AsyncGenerator[str]:
        """Yield the reply piece by piece. Raises ModelError."""


def _sayings(prompt: Prompt) -> list[str]:
    """What the player has said, as far as the prompt has it, oldest first. The last is the message to answer."""
    texts = [str(message["content"]) for message in prompt.messages if message["role"] == "user"]
    recalled, _, texts[-1] = texts[-1].rpartition("</recalled>\n\n")
    return [*_QUOTED.findall(recalled), *(text.rpartition(f"{prompt.player}: ")[2] for text in texts)]


def _recollection(question: str, earlier: list[str], player: str) -> str:
    """Quote the latest statement that has most of the question's topic."""
    topic = topic_of(question)
    statements = [text for text in reversed(earlier) if is_statement(text) and (not topic or topic & words_of(text))]
    best = max(statements, key=lambda text: len(topic & words_of(text)), default="")
    return f"I remember that you said: {best}" if best else f"You have not told me that, {player}."


class ScriptedModel:
    name = ""

    async def reply(self, prompt: Prompt) -> AsyncGenerator[str]:
        *earlier, last = _sayings(prompt)
        said = last.lower()
        lines = next((lines for topic, lines in SCRIPT.items() if topic in said), SMALL_TALK)
        line = lines[prompt.attempt % len(lines)].format(player=prompt.player)
        asks_for_memory = "?" in said and ("remember" in said or "my " in said.rpartition(". ")[2])
        if "barrels" in said:
            line = " ".join(f"That is barrel {number}, and the next one is just as full." for number in range(1, BARRELS + 1))
        elif asks_for_memory or (lines is SMALL_TALK and asks_about_player(said)):
            line = _recollection(said, earlier, prompt.player)
        for word in line.split(" "):
            await asyncio.sleep(0.02)
            yield f"{word} "


class OpenAiModel:
    """Requests go through the sidecar, which balances, retries and keeps a conversation on the server that has its prompt cached."""

    def __init__(self, http: aiohttp.ClientSession, environ: Mapping[str, str]) -> None:
        self._http = http
        self._url = (environ.get("ROLEPLAY_MODEL_URL") or MODEL_URL).rstrip("/") + "/chat/completions"
        self._proxy = environ.get("ROLEPLAY_SIDECAR_PROXY", "http://127.0.0.1:15001")
        self.name = environ.get("ROLEPLAY_MODEL") or "default"
        self._headers = {"Authorization": f"Bearer {key}"} if (key := environ.get("ROLEPLAY_MODEL_KEY")) else {}

    async def reply(self, prompt: Prompt) -> AsyncGenerator[str]:
        body = {"model": self.name, "messages": prompt.messages, "max_tokens": REPLY_TOKENS_MAX, "stream": True}
        is_complete = False
        try:
            async with await self._post(body) as response:
                if response.status != 200:
                    raise ModelError(f"status {response.status}: {(await response.text(errors='replace'))[:200]}")
                async for line in response.content:
                    name, _, data = line.strip().partition(b":")
                    if name != b"data":
                        continue
                    if data.strip() == b"[DONE]":
                        is_complete = True
                        continue  # reading to the end keeps the connection open
                    event = json.loads(data)
                    if event.get("error"):
                        raise ModelError(str(event["error"]))
                    for choice in event.get("choices") or ():
                        is_complete = is_complete or bool(choice.get("finish_reason"))
                        delta = choice.get("delta") or {}
                        if thought := delta.get("reasoning_content") or delta.get("reasoning"):
                            yield Reasoning(thought)
                        if text := delta.get("content"):
                            yield text
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise ModelError(repr(error)) from error
        if not is_complete:
            raise ModelError("the stream ended early")

    async def _post(self, body: Mapping[str, object]) -> aiohttp.ClientResponse:
        """Calls the server directly if its URL is none of the sidecar's services."""
        timeout = aiohttp.ClientTimeout(sock_connect=10, sock_read=120)
        post = partial(self._http.post, self._url, json=body, headers=self._headers, timeout=timeout)
        try:
            response = await post(proxy=self._proxy)
            if not _has_no_route(response.headers) or self._url.startswith(MODEL_URL):
                return response
            response.release()
        except aiohttp.ClientHttpProxyError as error:  # for an https:// URL
            if not _has_no_route(error.headers or {}):
                raise
        return await post()


def _has_no_route(headers: Mapping[str, str]) -> bool:
    return headers.get("X-Pilotfish-Reason") == "NR"
