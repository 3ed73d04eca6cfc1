"""The Gemini API's request targets, which name the model and the method: `/v1beta/models/gemini-2.5-flash:generateContent`."""

import re
from typing import Final
from urllib.parse import quote, unquote

PROVIDER: Final = "gcp.gemini"
GENERATE: Final = "generate_content"
"""OpenTelemetry's `gen_ai.provider.name` and `gen_ai.operation.name`."""
INTERACTIONS: Final = b"/interactions"
"""The end of the Interactions API's path. Its body names the model."""
OPERATIONS: Final = {
    b"generateContent": GENERATE,
    b"streamGenerateContent": GENERATE,
    b"embedContent": "embeddings",
    b"batchEmbedContents": "embeddings",
}
_CALL: Final = re.compile(rb"/(?:models|tunedModels|endpoints)/([^/:]{1,256})(?::|%3[aA])([A-Za-z]+)/?\Z")


def is_interaction(path: bytes) -> bool:
    return path.removesuffix(b"/").endswith(INTERACTIONS)


def method_of(path: bytes) -> bytes:
    """Empty if the path is not of this API."""
    call = _CALL.search(path)
    return call[2] if call is not None else b""


def model_of(path: bytes) -> str:
    """Empty if the path is not of this API."""
    call = _CALL.search(path)
    return unquote(call[1]) if call is not None else ""


def with_model(target: bytes, model: str) -> bytes:
    call = _CALL.search(target.partition(b"?")[0])
    if call is None:
        return target
    name = quote(model.removeprefix("models/"), safe="@").encode()
    return target[: call.start(1)] + name + target[call.end(1) :]
