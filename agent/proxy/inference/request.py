"""What a model call knows about the client's request."""

from typing import Final

from agent.core.http.head import RequestHead
from agent.proxy.inference.core import gemini
from agent.proxy.inference.core.prompt import Prompt, is_inference, read_prompt, response_action_of
from agent.proxy.inference.core.provider_state import uses_provider_state
from agent.proxy.inference.core.request_body import INFLATION_MAX, find_model, inflate, is_form
from agent.proxy.routing.config import ModelApi

SLOW_BYTES: Final = 2 * 1024 * 1024
"""A smaller body takes a few milliseconds to parse."""


class ModelRequest:
    def __init__(self, head: RequestHead, stored_id: bytes, body_bytes_max: int, *, needs_prefixes: bool, may_move: bool) -> None:
        """`stored_id` is set for `/responses/{id}` or `/interactions/{id}`, which runs no model but may belong to another service."""
        self.stored_id = stored_id
        """The stored response that the request retrieves or follows up."""
        self.is_retrieval = stored_id != b""
        self.is_repeatable: bool = self.is_retrieval or is_inference(head.path)
        self.action: bytes = response_action_of(head.path)
        self.gemini_model: str = gemini.model_of(head.path)
        self.body_bytes_max = body_bytes_max
        self.prompt: Prompt | None = None
        """Set once the body of a known operation has been read."""
        self.parsed: tuple[Prompt | None, str | None, str] | None = None
        """The result of `parse`, if a thread has it already."""
        self._needs_prefixes = needs_prefixes
        self._may_move = may_move
        self._head = head
        self._encoding = (head.get(b"content-encoding") or b"").lower()
        self._content_type = head.get(b"content-type") or b""

    def needs_model(self, config: ModelApi) -> bool:
        """Whether a request without a chat prompt must be read, for routing or fallback."""
        if self._head.grpc:
            return False
        if self.is_repeatable:
            return bool(config.models or config.fallback)
        return bool(config.models) and (b"json" in self._content_type.lower() or is_form(self._content_type))

    def is_slow_to_parse(self, size: int) -> bool:
        return size * (INFLATION_MAX if self._encoding else 1) >= SLOW_BYTES

    def join_and_parse(self, pieces: list[bytes]) -> tuple[bytes, tuple[Prompt | None, str | None, str]]:
        """Changes nothing, so a thread may call it."""
        body = b"".join(pieces)
        return body, self.parse(body, "")

    def parse(self, body: bytes, problem: str) -> tuple[Prompt | None, str | None, str]:
        """Return the prompt, the model if the request names one, and any reason why there is no prompt."""
        if self.parsed is not None:
            return self.parsed
        text, whole = inflate(body, self._encoding, self.body_bytes_max)
        prompt = read_prompt(text, self.gemini_model, with_prefixes=self._needs_prefixes) if whole and not problem else None
        if prompt is not None:
            if self._may_move and uses_provider_state(text, self._head.path):
                prompt = prompt._replace(uses_provider_state=True)
            return prompt, prompt.model, ""
        if self.gemini_model:
            return None, self.gemini_model, problem or "malformed"
        field = find_model(text, self._content_type)
        model = field.name if field is not None else None
        if not problem and not is_form(self._content_type):
            problem = "malformed"
        return None, model, problem
