"""The benchmark workloads and the expected response to each."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Scenario:
    """Traffic of one kind over `connections` keep-alive connections, each with one request in flight at a time."""

    name: str
    title: str
    path: str
    connections: int = 64
    script: str = "realistic.lua"
    method: str = "GET"
    size: int = 1024
    "Bytes in the response body."
    hit: bool = False
    "Answered from the proxy's cache: the upstream must not see it. Otherwise it must see every one."


TRAFFIC = (
    Scenario("hit", "cache hit, 1 KiB", "/cached/1k", hit=True),
    Scenario("forward", "forward, 1 KiB", "/unique/1k", script="varied.lua"),
    Scenario("forward-familiar", "forward, 1,000 URLs, equal responses", "/plain/1k"),
    Scenario("body64k", "forward, 64 KiB", "/plain/64k", size=65536),
    Scenario("body64k-hit", "cache hit, 64 KiB, one URL", "/cached/64k", script="report.lua", size=65536, hit=True),
    Scenario("post", "POST 1 KiB", "/post", script="post.lua", method="POST"),
    Scenario("hit-c1", "cache hit, 1 connection", "/cached/1k", connections=1, hit=True),
    Scenario("hit-c256", "cache hit, 256 connections", "/cached/1k", connections=256, hit=True),
    Scenario("forward-c1", "forward, 1 connection", "/unique/1k", connections=1, script="varied.lua"),
    Scenario("forward-c256", "forward, 256 connections", "/unique/1k", connections=256, script="varied.lua"),
    Scenario("hit-repeated", "cache hit, identical requests", "/cached/1k", script="report.lua", hit=True),
    Scenario("forward-repeated", "forward, identical requests", "/plain/1k", script="report.lua"),
)
BY_NAME = {scenario.name: scenario for scenario in TRAFFIC}
# These have dedicated measurements instead of saturating traffic.
IDLE = "idle10k"
START = "start"
NAMES = (*BY_NAME, IDLE, START)
