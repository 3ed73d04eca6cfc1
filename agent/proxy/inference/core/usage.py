"""The token counts and errors in a response or stream event, read only where the model APIs define them.

Elsewhere, responses repeat JSON that the caller controls, such as tool schemas and tool arguments.
"""

import re
from typing import Any, Final

Document = dict[str, Any]

ENVELOPES: Final = ("response", "message", "x_groq", "interaction")
"""Members of a stream event that hold the response so far: in the Responses API, Anthropic's, Groq's and Gemini's Interactions."""
_DETAILS: Final = ("prompt_tokens_details", "input_tokens_details", "input_token_details", "billed_units")
"""Objects in `usage` with further counts. The last is Cohere's."""
_BEDROCK_METRICS: Final = "amazon-bedrock-invocationMetrics"
_REPORTS: Final = ("usage", "usageMetadata", "iterations", "timings", "meta_info", _BEDROCK_METRICS, "error")
NESTED_KEYS: Final = frozenset(key.encode() for key in (*ENVELOPES, *_DETAILS, *_REPORTS))
"""The objects and arrays that this module looks into."""
TOKENS_MAX: Final = 1_000_000_000
AUDIO_TOKENS_PER_S: Final = 10
"""For a transcription that reports its duration instead of tokens."""
_ERROR_MEMBERS: Final = frozenset({"error", "error_type", "type", "object", "code", "status", "id", "request_id", "user_id"})
_REQUEST_FAULT: Final = re.compile(
    r"4(?!08|29)\d\d|invalid_\w+|image_\w+|\w+_policy(?:_violation)?|\w*content_filter|context_length_exceeded|request_too_large"
    r"|unsupported_image_media_type|empty_image_file|failed_to_download_image|data_residency_mismatch"
)
"""Error codes and types that blame the request, so that another server would refuse it too."""


def member(document: Document, key: str) -> Document:
    """A nested object, or an empty one."""
    value = document.get(key)
    return value if isinstance(value, dict) else {}


def error_of(event: Document) -> Document | None:
    """The error that a stream event reports, if any."""
    if event.get("error"):
        return member(event, "error")
    if event.get("type") == "response.failed":
        return member(member(event, "response"), "error")
    return event if "error" in (event.get("type"), event.get("object")) else None


def is_bare_error(document: Document) -> bool:
    """Whether a body reports an error instead of output. A server that has already sent status 200 can report it only so."""
    return bool(document.get("error")) and document.keys() <= _ERROR_MEMBERS


def blames_request(error: Document) -> bool:
    return any(_REQUEST_FAULT.fullmatch(str(error.get(key))) for key in ("code", "type"))


def _counts(source: Document) -> dict[str, int]:
    return {name: min(value, TOKENS_MAX) for name, value in source.items() if type(value) is int and value >= 0}


def _anthropic_input(counts: dict[str, int]) -> int:
    """Anthropic's `input_tokens` leaves out the cached ones."""
    return sum(counts.get(name, 0) for name in ("input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens"))


def _from_gemini(counts: dict[str, int]) -> dict[str, int]:
    """Thinking is output, and tool results are input. A count of zero is left out, so only the total shows that the output is known."""
    result = {"cached_tokens": counts.get("cachedContentTokenCount", 0)}
    if "promptTokenCount" in counts:
        result["prompt_tokens"] = counts["promptTokenCount"] + counts.get("toolUsePromptTokenCount", 0)
    if "totalTokenCount" in counts:
        generated = sum(counts.get(name, 0) for name in ("candidatesTokenCount", "responseTokenCount", "thoughtsTokenCount"))
        result["completion_tokens"] = max(generated, counts["totalTokenCount"] - result.get("prompt_tokens", 0))
    return result


def _from_interaction(counts: dict[str, int]) -> dict[str, int]:
    """As in Gemini's other methods, thinking is output, and tool results are input."""
    return {
        "prompt_tokens": counts.get("total_input_tokens", 0) + counts.get("total_tool_use_tokens", 0),
        "completion_tokens": counts.get("total_output_tokens", 0) + counts.get("total_thought_tokens", 0),
        "cached_tokens": counts.get("total_cached_tokens", 0),
    }


def _from_bedrock(counts: dict[str, int]) -> dict[str, int]:
    sent = sum(counts.get(name, 0) for name in ("inputTokens", "cacheReadInputTokens", "cacheWriteInputTokens"))
    return {"prompt_tokens": sent, "completion_tokens": counts.get("outputTokens", 0)}


def _is_placeholder(usage: Document) -> bool:
    """A server that does not count may fill the required fields with zeros. No real prompt has zero tokens."""
    sent = usage.get("prompt_tokens", usage.get("input_tokens"))
    return sent == 0 and not any(_counts(usage).values()) and not usage.get("iterations")


def _from_duration(seconds: object) -> dict[str, int]:
    if not isinstance(seconds, int | float) or not 0 <= seconds < TOKENS_MAX / AUDIO_TOKENS_PER_S:
        return {}
    return {"input_tokens": int(seconds * AUDIO_TOKENS_PER_S) + 1, "output_tokens": 0}


class ReportedUsage:
    """The latest counts that a server has reported. Each is None until then."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._iterations: list[dict[str, int]] = []
        """Anthropic bills their sum, which exceeds the totals after a compaction."""

    def read(self, document: Document) -> None:
        self._counts.update(_counts(member(document, "timings")))  # llama.cpp
        self._counts.update(_counts(member(document, "meta_info")))  # SGLang
        if metrics := _counts(member(document, _BEDROCK_METRICS)):
            self._counts.update(_from_bedrock({name.replace("TokenCount", "Tokens"): count for name, count in metrics.items()}))
        if "usageMetadata" in document:
            self._counts.update(_from_gemini(_counts(member(document, "usageMetadata"))))
        if "eval_count" in document:  # Ollama
            self._counts.update(_counts({"prompt_tokens": document.get("prompt_eval_count"), "completion_tokens": document["eval_count"]}))
        for holder in (document, *(member(document, key) for key in ENVELOPES)):
            usage = member(holder, "usage")
            if not usage or _is_placeholder(usage):
                continue
            for source in (*(member(usage, key) for key in _DETAILS), usage):
                self._counts.update(_counts(source))
            if "total_input_tokens" in usage:
                self._counts.update(_from_interaction(_counts(usage)))
            if "inputTokens" in usage:
                self._counts.update(_from_bedrock(_counts(usage)))
            if usage.get("type") == "duration":
                self._counts.update(_from_duration(usage.get("seconds")))
            iterations = usage.get("iterations")
            if isinstance(iterations, list):
                self._iterations = [_counts(one) for one in iterations if isinstance(one, dict)]

    @property
    def input(self) -> int | None:
        """Including cached tokens."""
        counts = self._counts
        if "prompt_tokens" in counts:
            return counts["prompt_tokens"]
        if "input_tokens" in counts:
            return max(_anthropic_input(counts), sum(map(_anthropic_input, self._iterations)))
        return counts["prompt_n"] + counts.get("cache_n", 0) if "prompt_n" in counts else None

    @property
    def output(self) -> int | None:
        total = self._first("completion_tokens", "output_tokens", "predicted_n")
        if total is None:
            return None
        iterated = sum(one.get("output_tokens", 0) for one in self._iterations)
        sent = self.input
        if sent is None:
            return max(total, iterated)
        rest = self._counts.get("total_tokens", 0) - sent  # some providers count reasoning only there
        return max(total, iterated, rest)

    @property
    def is_per_choice(self) -> bool:
        """Whether the counts leave out a request's other choices and prompts, as llama.cpp's do."""
        return "predicted_n" in self._counts

    @property
    def cached(self) -> int | None:
        return self._first("cached_tokens", "cache_read_input_tokens", "cache_n")

    def _first(self, *names: str) -> int | None:
        return next((self._counts[name] for name in names if name in self._counts), None)
