"""Requests that are remembered so that they can be explained."""

import asyncio
import gc

from agent.cache.http.store import CacheStore
from agent.core.http.head import parse_request_head
from agent.proxy.datapath import TABLES_MAX, DataPath
from agent.proxy.plugins.host import PluginHost
from agent.proxy.routing.config import Match, Route, Service
from agent.proxy.routing.table import RouteTable, ServiceRoutes
from agent.proxy.telemetry.explain import explain, find
from agent.proxy.telemetry.request_record import RequestRecord
from agent.runtime.timer_wheel import TimerWheel


def test_a_packed_head_is_found_and_explained_like_the_original() -> None:
    head = parse_request_head(b"PUT http://A:81/x?q=1 HTTP/1.1\r\nHost: b\r\nX-Request-Id: id-12\r\nX-Plan:\tgold \xe9\r\n\r\n")
    route = Route(match=Match(methods=("PUT",), headers={"X-Plan": "gold é"}, query={"q": "1"}))
    record = RequestRecord(head, RouteTable({"web": Service(hosts=("a",), endpoints=("10.0.0.1:80",), routes=(route,))}), 0.0)  # type: ignore[arg-type]
    original = explain("agent", record)
    record.pack_head()
    assert record.head is not head
    assert explain("agent", record) == original
    assert find([record], "id-12", "") is find([record], "", "/x?q=1") is record
    assert find([record], "id-1", "/x") is None


def test_history_does_not_retain_every_old_configuration() -> None:
    """Otherwise, with frequent reloads and few requests, each reload would retain a copy of all services."""
    loop = asyncio.new_event_loop()
    path = DataPath(loop, TimerWheel(loop), CacheStore(1 << 20, "lru", 1 << 16), PluginHost(lambda *_, **__: None))
    head = parse_request_head(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    for number in range(50):
        table = RouteTable({"web": Service(hosts=("remembered.test",), endpoints=(f"10.0.0.{number}:80",))})  # type: ignore[arg-type]
        path.install(table, {}, {})
        path.remember(RequestRecord(head, table, 0.0))
        path.remember(RequestRecord(head, table, 0.0))
    gc.collect()
    held = [one for one in gc.get_objects() if type(one) is ServiceRoutes and one.service.hosts == ("remembered.test",)]
    assert len(held) == TABLES_MAX + 1
    assert len(path.recent) == 2 * (TABLES_MAX + 1)  # the retained tables keep all their requests
    assert path.recent.maxlen == 1024
    loop.close()
