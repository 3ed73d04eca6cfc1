"""The plugin host: immutable views, no cost for unused hooks, fault tolerance and bounded work."""

import asyncio
import sys
import traceback
from collections import Counter
from collections.abc import Coroutine
from types import FrameType, SimpleNamespace
from typing import Any

import msgspec
import pytest

from agent import hooks
from agent.app.agent import Agent
from agent.core.http.head import parse_response_head
from agent.framework.config import Settings
from agent.hooks import CacheStoreView, Plugin, RequestView, ResponseView, UpstreamResult
from agent.proxy.plugins.backlog import BACKGROUND_MAX, WORKERS, Backlog
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import PluginHost
from agent.proxy.plugins.record import EVENTS_MAX, SUCCESSES_PER_STRIKE, LoadedPlugin
from agent.runtime.log import Logger
from tests.proxy.unit.plugins.support import view


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Time passes only when a test says so. On the real clock, a pause of the test process would count as a plugin's fault."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("agent.proxy.plugins.host.perf_counter", lambda: clock.now)
    monkeypatch.setattr("agent.proxy.plugins.backlog.perf_counter", lambda: clock.now)
    return clock


def run(work: Coroutine[Any, Any, None]) -> None:
    asyncio.run(work)


# -- views


@pytest.mark.parametrize(
    "seen",
    [
        view("/a"),
        ResponseView(parse_response_head(b"HTTP/1.1 200 OK\r\nX-A: 1\r\n\r\n", b"GET").fields, 200, False),
        UpstreamResult("web", "127.0.0.1:1", "ok", 0.1, 1),
        CacheStoreView("web", "test", "/", 200, 60.0),
        hooks.Answer(200),
        hooks.RequestChanges(),
        hooks.ResponseChanges(),
    ],
    ids=lambda seen: type(seen).__name__,
)
def test_views_cannot_be_changed(seen: msgspec.Struct) -> None:
    for name in (*seen.__struct_fields__, "anything", "header", "method"):
        with pytest.raises(AttributeError):
            setattr(seen, name, "other")
    for name in seen.__struct_fields__:
        with pytest.raises(AttributeError):
            delattr(seen, name)


def test_views_return_copies() -> None:
    request = view("/a", "X-A: 1")
    request.headers().clear()
    assert request.headers() == [("host", "test"), ("x-a", "1")]
    response = ResponseView(parse_response_head(b"HTTP/1.1 200 OK\r\nX-A: 1\r\nX-A: 2\r\n\r\n", b"GET").fields, 200, False)
    response.headers().clear()
    assert response.header("x-A") == "1, 2" and response.header("x-b") is None and len(response.headers()) == 2


def test_request_view_fields() -> None:
    request = view("/p?a=1&a=2&b=&c%20d=%2F", "Cookie: x=1; y=2=3", "Cookie: z=4")
    assert [request.query(name) for name in ("a", "b", "c d", "d")] == ["1", "", "/", None]
    assert [request.cookie(name) for name in ("x", "y", "z", "w")] == ["1", "2=3", "4", None]
    assert request.content_length == 0 and view("/", "Transfer-Encoding: chunked", method="POST").content_length == -1


# -- cost


def is_housekeeping(frame: FrameType) -> bool:
    """The agent's tick runs regardless of requests."""
    return any(caller.f_code is Agent._tick.__code__ for caller, _ in traceback.walk_stack(frame))


def calls_of_plugin_code(plugins: list[dict[str, Any]], requests: int) -> Counter[str]:
    """Call counts of the plugin machinery while an in-process agent serves this many requests."""
    found: Counter[str] = Counter()
    files = [module.__file__ for name, module in sys.modules.items() if name.startswith(("agent.hooks", "agent.proxy.plugins."))]

    def profile(frame: FrameType, event: str, arg: object) -> None:
        if event == "call" and frame.f_code.co_filename in files and not is_housekeeping(frame):
            found[frame.f_code.co_name] += 1

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 2\r\n\r\nok")

    async def main() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        service = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{port}"], "cache": {"enabled": True}}
        listen = {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0"}
        agent = Agent(msgspec.convert({"listen": listen, "services": {"web": service}, "plugins": plugins}, Settings), Logger("error"))
        await agent.start()
        host, _, place = agent.addresses["egress"][0].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(place))
        sys.setprofile(profile)
        try:
            for number in range(requests):
                writer.write(b"GET /%d HTTP/1.1\r\nHost: test\r\n\r\n" % (number // 2))
                head = await reader.readuntil(b"\r\n\r\n")
                assert b" 200 " in head and await reader.readexactly(2) == b"ok"
        finally:
            sys.setprofile(None)
        writer.close()
        await agent.drain()
        await agent.stop()
        server.close()

    run(main())
    return found


def test_no_plugin_code_runs_without_plugins() -> None:
    assert calls_of_plugin_code([], 20) == Counter()


def test_with_a_plugin_only_its_own_hooks_are_called() -> None:
    plugins = [{"name": "body_limit", "config": {"limits": [{"bytes": 5}]}}]
    found = calls_of_plugin_code(plugins, 20)
    assert (found["decide"], found["call"]) == (20, 1)  # the result is remembered
    assert not {"on_response", "upstream_result", "may_store", "_route", "copy_of_body", "changed_head"} & set(found)
    assert not {"_run", "__call__", "feed"} & set(found)  # no task, end hook or filter


class Half(Plugin):
    """Fails on demand."""

    def on_request(self, request: RequestView) -> None:
        if request.header("x-bad"):
            raise ValueError("bad")

    def on_tick(self, now: float) -> None:
        """Nothing."""


def host_of(*plugins: Plugin, faults_max: int = 3, required: bool = False) -> tuple[PluginHost, list[dict[str, Any]]]:
    events: list[dict[str, Any]] = []
    host = PluginHost(lambda event, **details: events.append({"event": event, **details}))
    host.loaded = [LoadedPlugin(f"p{number}", plugin, required, 1.0, faults_max) for number, plugin in enumerate(plugins)]
    host._sort()
    return host, events


def test_only_overridden_hooks_are_registered_and_none_once_switched_off() -> None:
    host, _ = host_of(Half(None), Plugin(None))
    assert [len(host.request_hooks), len(host.tick_hooks)] == [1, 1]
    assert not (host.response_hooks or host.route_hooks or host.upstream_hooks or host.store_hooks)
    for _ in range(3):
        host.fault(host.loaded[0], "test")
    assert not (host.request_hooks or host.tick_hooks)


# -- faults


def ask(host: PluginHost, bad: bool) -> None:
    request = view("/", *(["X-Bad: 1"] if bad else []))
    host.decide(Decision(request._head), HookInput(request._head, b"", "web", "", "egress", {}), None)


def test_only_frequent_faults_disable_a_plugin() -> None:
    host, events = host_of(Half(None))
    for _ in range(20):
        ask(host, True)
        for _ in range(SUCCESSES_PER_STRIKE):
            ask(host, False)
    (entry,) = host.loaded
    assert entry.enabled and entry.faults == 20
    assert [event["faults"] for event in events] == [1, 2, 4, 8, 16]  # logged, but not every time
    for number in range(40):
        ask(host, number % 10 == 0)
    assert not entry.enabled and events[-1]["event"] == "plugin switched off"


def test_fault_reports_its_location() -> None:
    host, events = host_of(Half(None))
    ask(host, True)
    assert "on_request: ValueError('bad') at " in events[0]["fault"] and "test_host.py" in events[0]["fault"]


def test_own_counters_are_bounded() -> None:
    (entry,) = host_of(Half(None))[0].loaded
    for number in range(1000):
        entry.count(f"event-{number}", 1)
    assert len(entry.events) == EVENTS_MAX + 1 and sum(entry.events.values()) == 1000
    for wrong in (-1, float("nan")):
        with pytest.raises(ValueError, match="only grows"):
            entry.count("e", wrong)  # type: ignore[arg-type]


# -- background work


def test_background_work_is_bounded_and_a_failure_is_a_fault() -> None:
    async def main() -> None:
        host, _ = host_of(Half(None), faults_max=1000)
        (entry,) = host.loaded
        listener_context = asyncio.Event()
        running = 0

        async def wait() -> None:
            nonlocal running
            running += 1
            await listener_context.wait()

        async def fail() -> None:
            raise RuntimeError("late")

        assert all(host.enqueue(entry, wait, ()) for _ in range(BACKGROUND_MAX))
        assert not host.enqueue(entry, wait, ()) and entry.background_dropped == 1
        await asyncio.sleep(0)
        assert running == WORKERS and host.enqueue(entry, fail, ())
        listener_context.set()
        await host.backlogs[entry].finish(60.0)
        assert (running, entry.background_done, entry.faults, len(host.backlogs[entry])) == (BACKGROUND_MAX, BACKGROUND_MAX, 1, 0)
        assert "late" in entry.last_fault

    run(main())


@pytest.mark.parametrize(
    ("steps_s", "expected"),
    [
        ([0.09, 0.09], []),
        ([0.01, 0.25], ["refresh blocked all requests for 250 ms: move blocking calls to asyncio.to_thread"]),
    ],
)
def test_background_work_is_judged_by_its_longest_step(clock, steps_s, expected):
    faults = []

    async def refresh():
        for step_s in steps_s:
            clock.now += step_s
            await asyncio.sleep(0)

    async def main():
        backlog = Backlog(LoadedPlugin("p", Half(None), False, 1.0, 3), lambda entry, what: faults.append(what))
        assert backlog.put(refresh, ())
        await backlog.finish(60.0)

    run(main())
    assert faults == expected


def test_background_limits_are_per_plugin() -> None:
    async def main() -> None:
        host, _ = host_of(Half(None), Half(None))
        first, second = host.loaded
        done = asyncio.Event()

        async def never() -> None:
            await asyncio.Event().wait()

        async def once() -> None:
            done.set()

        while host.enqueue(first, never, ()):
            pass
        assert host.enqueue(second, once, ())
        await done.wait()
        await _finish(host)

    run(main())


async def _finish(host: PluginHost) -> None:
    for backlog in host.backlogs.values():
        await backlog.finish(0.0)


def test_hung_work_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.proxy.plugins.backlog.BACKGROUND_S", 0.0)

    async def main() -> None:
        faults: list[str] = []
        backlog = Backlog(LoadedPlugin("p", Half(None), False, 1.0, 3), lambda entry, what: faults.append(what))

        async def hang() -> None:
            await asyncio.Event().wait()

        assert backlog.put(hang, ())
        await backlog.finish(60.0)
        assert faults == ["background work failed: TimeoutError()"]

    run(main())


def test_stop_cancels_unfinished_work() -> None:
    async def main() -> None:
        entry = LoadedPlugin("p", Half(None), False, 1.0, 3)
        backlog = Backlog(entry, lambda entry, what: None)

        async def hang() -> None:
            await asyncio.Event().wait()

        for _ in range(5):
            assert backlog.put(hang, ())
        await asyncio.sleep(0)
        await backlog.finish(0.0)
        assert len(asyncio.all_tasks()) == 1 and entry.background_dropped == 3

    run(main())


def test_failing_background_work_never_disables_a_plugin() -> None:
    async def fail() -> None:
        raise ConnectionError

    async def main() -> None:
        host = PluginHost(lambda *_, **__: None)
        entry = LoadedPlugin("p", Half(None), False, 1.0, 10)
        for _ in range(20):
            assert host.enqueue(entry, fail, ())
        await host.backlogs[entry].finish(60.0)
        assert entry.enabled and entry.faults >= 20

    run(main())
