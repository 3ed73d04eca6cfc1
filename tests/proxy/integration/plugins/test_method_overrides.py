"""A rule for some methods covers a POST whose form, upload or JSON names one of them."""

import gzip

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_selection import ANN, BO, KEYS, plugin, service

LARGE = b'{"text": "%b"' % (b"a" * 17 * 2**20)
DELETE = b'{"name": "a", "_method": "DELETE"}'
ORDINARY = b'{"model": "small", "payment_method": "DELETE", "nested": {"_method": "DELETE"}}'
FORM = "application/x-www-form-urlencoded"
READING_PLUGIN = """
from agent.hooks import Plugin, RequestChanges

class Reader(Plugin):
    async def on_request(self, request):
        await request.body(1000)
        return RequestChanges(body_check=lambda piece: "no" if b"fault" in piece else None)
"""


@pytest.fixture(scope="module")
def upstream():
    with Upstream(response()) as server:
        yield server


@pytest.fixture(scope="module")
def agent(upstream):
    services = {
        "web": service(upstream, "web", routes=[{"match": {"prefix": "/v2"}, "rewrite": {"prefix": "/"}}]),
        "split": service(upstream, "split", routes=[{"split": [{"service": "web", "weight": 1}]}]),
        "models": service(upstream, "models", model_api={"models": {"small": "web"}}),
        "canary": service(upstream, "canary"),
        "other": service(upstream, "other"),
    }
    rule = {"match": {"services": ["web"], "paths": ["/teams*", "/v1/*"], "methods": ["DELETE"]}, "identities": ["ann"]}
    plugins = [
        plugin("auth", api_keys=KEYS, services=["web", "canary", "other"], rules=[rule]),
        plugin("canary", canaries=[{"match": {"services": ["canary"]}, "to": "web", "share": 1}]),
    ]
    with AgentProcess({"services": services, "plugins": plugins}) as agent:
        yield agent


def post(agent, host, path, key, body, *headers, content_type="application/json"):
    lines = [f"POST {path} HTTP/1.1", f"Host: {host}", key, f"Content-Type: {content_type}", f"Content-Length: {len(body)}", *headers]
    with RawClient(agent.egress) as client:
        return client.send("\r\n".join([*lines, "", ""]).encode() + body).reply().status


@pytest.mark.parametrize(("host", "path"), [("web", "/teams"), ("web", "/v2/teams"), ("split", "/teams"), ("models", "/v1/completions")])
def test_the_rule_applies_only_to_a_body_that_names_its_method(agent, upstream, host, path):
    named = b'{"model": "small", "_method": "DELETE"}'
    before = len(upstream.requests)
    for _ in range(2):  # the second time, other results are remembered
        statuses = [post(agent, host, path, key, body) for key, body in ((BO, ORDINARY), (BO, named), (ANN, named))]
        assert statuses == [200, 403, 200]
    whole = [seen for seen in upstream.requests[before:] if seen.target != "/teams/cut"]  # those of other tests are recorded late
    assert [(seen.header("x-user"), seen.body) for seen in whole] == [("bo", ORDINARY), ("ann", named)] * 2


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b' {"\\u005fmethod": "de\\u006cete"}', 403),
        (b'{"_method": "PUT", "_method": "DELETE"}', 403),
        (b'{"_method": ["DELETE"]}', 403),
        (b"\xef\xbb\xbf" + DELETE, 403),
        (DELETE.decode().encode("utf-16"), 403),
        (b'{"a": ' + b"[" * 5000 + b"]" * 5000 + b', "_method": "DELETE"}', 403),
        (b'{"_method": "PUT"}', 200),
        (b'{"_method": null}', 200),
        (b'[{"method": "delete", "text": "\\u00e9"}]', 200),
        (b'{"line": 1}\n{"line": "\\u00e9"}\n', 200),
    ],
    ids=range(10),
)
def test_every_spelling_of_the_field_counts(agent, body, status):
    assert post(agent, "web", "/teams", BO, body) == status


def test_compressed_bodies_and_other_json_types_are_read(agent):
    assert post(agent, "web", "/teams", BO, gzip.compress(DELETE), "Content-Encoding: gzip") == 403
    assert post(agent, "web", "/teams", BO, DELETE, content_type="Application/vnd.api+JSON; charset=utf-8") == 403


def test_a_large_body_is_checked_to_its_end(agent, upstream):
    assert post(agent, "web", "/teams/large", BO, LARGE + b"}") == 200
    assert [seen.body == LARGE + b"}" for seen in upstream.requests if seen.target == "/teams/large"] == [True]
    assert post(agent, "web", "/teams/cut", BO, LARGE + b', "_method": "DELETE"}') == 403


def test_a_body_goes_on_as_it_arrives_but_never_with_the_method(agent, upstream):
    def received():
        return b"".join(bytes(raw[-100:]) for raw in list(upstream.raw))

    first, rest = b'{"streamed": 1, "_met', b'hod": "DELETE", "last": 1}'
    lines = ["POST /teams/cut HTTP/1.1", "Host: web", BO, "Content-Type: application/json", f"Content-Length: {len(first + rest)}"]
    with RawClient(agent.egress) as client:
        client.send("\r\n".join([*lines, "", ""]).encode() + first)
        wait_until(lambda: first in received(), "the start of the body at the upstream")
        assert client.send(rest).reply().status == 403
    assert rest not in received()


def test_only_a_post_that_the_rule_might_refuse_must_be_readable(agent):
    assert post(agent, "web", "/teams", BO, DELETE, "Content-Encoding: br") == 415
    assert post(agent, "web", "/teams", BO, DELETE, "Content-Encoding: gzip") == 415
    unread = [("web", "/teams", ANN), ("web", "/users", BO), ("web", "/v2/users", BO), ("other", "/teams", BO)]
    assert [post(agent, *request, DELETE, "Content-Encoding: br") for request in unread] == [200] * len(unread)


def test_a_body_that_arrived_while_another_hook_waited_is_checked(upstream, tmp_path):
    (tmp_path / "reader.py").write_text(READING_PLUGIN)
    auth = plugin("auth", api_keys=KEYS, rules=[{"match": {"methods": ["DELETE"]}, "identities": ["ann"]}])
    plugins = [auth, {"name": "reader", "path": str(tmp_path / "reader.py")}]
    with AgentProcess({"services": {"web": service(upstream, "web")}, "plugins": plugins}) as agent:
        assert [post(agent, "web", "/", BO, body) for body in (ORDINARY, DELETE, b'"fault"')] == [200, 403, 500]


def test_a_body_that_was_not_read_before_a_plugin_moved_it_counts_as_every_method(agent):
    assert [post(agent, "canary", "/teams", key, DELETE) for key in (BO, ANN)] == [403, 200]


def submit(agent, path, key, **request):
    with httpx.Client(base_url=agent.url, headers=[("Host", "web"), tuple(key.split(": "))], trust_env=False) as client:
        return client.post(path, **request)


@pytest.mark.parametrize("files", [None, {"log": ("log.txt", b"GET /?a&_method=DELETE")}], ids=["form", "upload"])
@pytest.mark.parametrize("path", ["/teams/cut", "/v2/teams/cut"])
def test_a_form_comes_under_the_rule_only_if_it_names_the_method(agent, path, files):
    ordinary = {"_method": "patch", "payment_method": "DELETE", "text": "a&_method=DELETE"}
    assert submit(agent, path, BO, data=ordinary, files=files).status_code == 200
    assert submit(agent, path, ANN, data={"_method": "delete"}, files=files).status_code == 200
    refused = submit(agent, path, BO, data={"name": "a", "_method": "delete"}, files=files)
    assert refused.status_code == 403
    assert refused.json()["detail"].startswith("bo may not do this: auth's rules[0] restricts DELETE, which this POST may name")


def test_a_large_upload_passes_and_is_checked_to_its_end(agent, upstream):
    files = {"film": ("film.mp4", LARGE)}
    assert submit(agent, "/teams/film", BO, files=files).status_code == 200
    assert [LARGE in seen.body for seen in upstream.requests if seen.target == "/teams/film"] == [True]
    body = b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\n%b\r\n' % LARGE
    body += b'--b\r\nContent-Disposition: form-data; name="_method"\r\n\r\nDELETE\r\n--b--\r\n'
    assert post(agent, "web", "/teams/cut", BO, body, content_type="multipart/form-data; boundary=b") == 403


def test_a_form_counts_however_a_server_may_read_it(agent):
    assert [post(agent, "web", "/teams/cut", BO, body, content_type="") for body in (b"a=b", b"_method=DELETE")] == [200, 403]
    assert post(agent, "web", "/teams/cut", BO, gzip.compress(b"a=b"), "Content-Encoding: gzip", content_type=FORM) == 403
    assert post(agent, "web", "/teams/cut", BO, b"a=b", "X_HTTP_Method_Override: DELETE", content_type=FORM) == 403
    queries = ["_method=PUT", "_method=PUT&_method=DELETE", ".method=DELETE"]
    assert [post(agent, "web", f"/teams/cut?{query}", BO, b"a=b", content_type=FORM) for query in queries] == [200, 403, 403]
