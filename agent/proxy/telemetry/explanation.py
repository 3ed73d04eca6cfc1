"""The JSON that explains a request: the response to `GET /why` and to the X-Pilotfish-Why header."""

from typing import Annotated, Any, NotRequired, TypedDict

from msgspec import Meta

from agent.core.units import Count


class RequestLine(TypedDict):
    method: str
    authority: str
    target: str


class EffectiveSetting(TypedDict):
    value: Any
    source: str


class Explanation(TypedDict):
    """A dry run of a chat completion has only the required fields."""

    agent: NotRequired[str]
    id: NotRequired[str]
    request: RequestLine
    service: NotRequired[str]
    status: Count
    grpc_status: NotRequired[str]
    outcome: str
    cache_status: NotRequired[str]
    miss_reason: NotRequired[str]
    """Why the cache did not serve the request, as in the `detail` of Cache-Status. Absent if it did, or if the agent itself responded."""
    miss_meaning: NotRequired[str]
    flag: NotRequired[str]
    flag_meaning: NotRequired[str]
    detail: NotRequired[str]
    endpoint: NotRequired[str]
    ms: float
    steps: list[Annotated[dict[str, Any], Meta(extra_json_schema={"required": ["step"]})]]
    settings: NotRequired[dict[str, EffectiveSetting]]
