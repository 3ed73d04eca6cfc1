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
    agent: str
    id: str
    request: RequestLine
    service: str
    status: Count
    grpc_status: NotRequired[str]
    outcome: str
    cache_status: str
    flag: str
    flag_meaning: str
    detail: str
    endpoint: str
    ms: float
    steps: list[Annotated[dict[str, Any], Meta(extra_json_schema={"required": ["step"]})]]
    settings: dict[str, EffectiveSetting]
