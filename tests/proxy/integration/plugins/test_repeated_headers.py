"""A plugin reads and writes headers that occur several times."""

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response

PLUGIN = """
from agent.hooks import Plugin, RequestChanges, ResponseChanges

class Copy(Plugin):
    memoized_hooks = ("on_request", "on_response")

    def on_request(self, request):
        return RequestChanges(set_headers=[("X-Copy", value) for value in request.header_values("X-Tag")])

    def on_response(self, request, response):
        return ResponseChanges(set_headers=[("Set-Cookie", value + "; Secure") for value in response.header_values("Set-Cookie")])
"""
COOKIES = ["a=; Expires=Thu, 01 Jan 1970 00:00:00 GMT", "b=1"]


def test_repeated_headers_stay_apart(tmp_path):
    (tmp_path / "copy_headers.py").write_text(PLUGIN)
    with Upstream(response(headers=[("Set-Cookie", cookie) for cookie in COOKIES])) as web:
        services = {"web": {"hosts": ["*"], "endpoints": [web.address]}}
        plugins = [{"name": "copy", "path": str(tmp_path / "copy_headers.py")}]
        with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
            for tags in (["a", "b"], ["a, b"], ["a", "b"]):
                reply = client.get("/", "web", "X-Copy: forged", *[f"X-Tag: {tag}" for tag in tags])
                assert values(web.requests[-1].headers(), "x-copy") == tags
                assert values(reply.fields, "set-cookie") == [cookie + "; Secure" for cookie in COOKIES]


def values(fields, wanted):
    return [value for name, value in fields if name.lower() == wanted]
