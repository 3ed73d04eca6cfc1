"""Traffic shifts send a share of a service's requests elsewhere, overriding the configuration."""

import msgspec

from agent.core.http.head import parse_request_head
from agent.fleet.control.shifts import Shift, shift_error, shifted
from agent.proxy.routing.config import DirectResponse, Match, RateLimit, Route, Service, Split
from agent.proxy.routing.table import RouteTable, conflicts

NEW = Service(endpoints=("127.0.0.1:2",))
OLD = Service(
    hosts=("*",),
    endpoints=("127.0.0.1:1",),
    routes=(
        Route(name="api", match=Match(prefix="/api")),
        Route(name="fixed", match=Match(prefix="/fixed"), respond=DirectResponse(body="x")),
        Route(name="own", match=Match(prefix="/own"), split=(Split(service="new", weight=1),)),
    ),
)


def share(table: RouteTable, path: str, draws: int = 1000) -> float:
    """The share of a path's requests that go to the new service."""
    target = table.match(parse_request_head(b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % path.encode()))
    assert target is not None
    return sum(target.pick_service((number << 32) // draws) == "new" for number in range(draws)) / draws


def test_shift_skips_routes_with_their_own_target() -> None:
    table = RouteTable(shifted({"old": OLD, "new": NEW}, {"old": Shift("new", 0.25)}))
    assert [share(table, path) for path in ("/", "/api/1", "/own/1")] == [0.25, 0.25, 1.0]
    fixed = table.match(parse_request_head(b"GET /fixed HTTP/1.1\r\nHost: x\r\n\r\n"))
    assert fixed is not None and fixed.direct is not None


def test_zero_and_full_share() -> None:
    services = {"old": OLD, "new": NEW}
    assert shifted(services, {"old": Shift("new", 0.0)}) == services
    assert share(RouteTable(shifted(services, {"old": Shift("new", 1.0)})), "/") == 1.0


def test_shifted_callers_stay_shifted_as_the_share_grows() -> None:
    def chosen(part: float) -> set[int]:
        table = RouteTable(shifted({"old": OLD, "new": NEW}, {"old": Shift("new", part, "client")}))
        target = table.match(parse_request_head(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"))
        assert target is not None and target.split_on == "client"
        return {number for number in range(1000) if target.pick_service((number << 32) // 1000) == "new"}

    assert chosen(0.05) < chosen(0.2) < chosen(0.9)


def test_unknown_shift_target_is_skipped_and_reported() -> None:
    services = {"old": OLD, "new": NEW, "empty": Service(routes=OLD.routes)}
    assert "no service 'nowhere'" in shift_error(services, "old", Shift("nowhere", 0.5))
    assert "no endpoints" in shift_error(services, "old", Shift("empty", 0.5))
    assert not shift_error(services, "other", Shift("nowhere", 0.5))
    assert shifted(services, {"old": Shift("nowhere", 0.5)}) == services


def test_sticky_key_is_validated() -> None:
    split = (Split(service="new", weight=1), Split(service="old", weight=1))
    services = {"old": Service(endpoints=("127.0.0.1:1",), routes=(Route(split=split, split_on="moon"),)), "new": NEW}
    assert [path for path, _ in conflicts(services)] == ["services.old.routes[0].split_on"]


def test_step_does_not_refill_rate_limits() -> None:
    """Otherwise a throttled caller would get a full burst at each step."""

    def limits(table: RouteTable, path: bytes) -> list[int]:
        target = table.match(parse_request_head(b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % path))
        assert target is not None
        return [id(limit) for limit in target.limits]

    api = Route(match=Match(prefix="/api"), rate_limits=(RateLimit(requests=10, per=3600.0),))
    services = {"old": Service(hosts=("*",), endpoints=("127.0.0.1:1",), rate_limits=(RateLimit(requests=5),), routes=(api,)), "new": NEW}
    before = RouteTable(services)
    during = RouteTable(shifted(services, {"old": Shift("new", 0.25)}), before)
    over = RouteTable(services, during)
    for path, count in ((b"/", 1), (b"/api", 2)):
        assert limits(before, path) == limits(during, path) == limits(over, path)
        assert len(limits(before, path)) == count
    other = Route(match=Match(prefix="/api"), rate_limits=(RateLimit(requests=20, per=3600.0),))
    changed = RouteTable({"old": msgspec.structs.replace(services["old"], routes=(other,))}, over)
    assert limits(changed, b"/api")[0] == limits(over, b"/api")[0] and limits(changed, b"/api")[1] != limits(over, b"/api")[1]
