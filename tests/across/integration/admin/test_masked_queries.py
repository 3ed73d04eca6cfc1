"""The admin API masks the query values that the logs mask."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response


@pytest.mark.parametrize("is_shown", [False, True])
def test_why_and_the_cache_listing(is_shown):
    with Upstream(response(headers=[("Cache-Control", "max-age=60")])) as web:
        routes = [{"match": {"query": {"key": "other"}}}, {"match": {"prefix": "/v1"}, "rewrite": {"prefix": "/v2"}}]
        services = {"web": {"hosts": ["*"], "endpoints": [web.address], "cache": {"enabled": True}, "routes": routes}}
        with AgentProcess({"services": services, "log": {"access": {"query": is_shown}}}) as agent, RawClient(agent.egress) as client:
            assert client.get("/v1/a?key=hunter2", "web", "X-Request-Id: one").status == 200
            for path in ("/why?id=one", "/cache?list"):
                body = agent.call(path)[1]
                assert b"/a?key=" in body and (b"hunter2" in body) == is_shown
            assert len(agent.get("/cache?prefix=/v1/a%3Fkey=x")["listing"]) == (0 if is_shown else 1)
