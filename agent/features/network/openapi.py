"""Schema of the `network` field of `/status`."""

from typing import Final

from agent.core.schema import COUNT, FLAG, NUMBER, TEXT, Schema, array, fields, mapping, or_null

_MEASURED: Final = or_null(NUMBER)
_PATH: Final = fields(
    tunnel=TEXT,
    listen=TEXT,
    region=TEXT,
    traffic_class=TEXT,
    via=array(TEXT),
    next_hop=or_null(TEXT),
    costs_ms=mapping(NUMBER),
    connections=COUNT,
)
GATEWAY: Final = fields(
    region=TEXT,
    connections=COUNT,
    relayed_bytes=COUNT,
    links=array(fields(region=TEXT, address=TEXT, up=FLAG, rtt_ms=_MEASURED, loss=_MEASURED, throughput=_MEASURED)),
    paths=array(_PATH),
    classes=array(fields(name=TEXT, weight=COUNT, bandwidth=COUNT, sent_bytes=COUNT, queued_bytes=COUNT)),
    problems=array(fields(severe=FLAG, text=TEXT, advice=TEXT)),
)
STATUS: Final[dict[str, Schema]] = {"network": or_null(GATEWAY)}
