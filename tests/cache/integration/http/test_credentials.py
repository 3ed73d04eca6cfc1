"""A response belongs to the credentials that fetched it, unless the origin or the operator allows sharing it."""

import threading
import uuid
from contextlib import ExitStack

import pytest

from tests.harness.proxy.caching_agent import Rig, answer, date
from tests.harness.proxy.upstream import Close
from tests.harness.wait import wait_until

ANN, BOB = "Cookie: session=ann", "Cookie: session=bob"


@pytest.fixture(scope="module")
def rig():
    policies = {
        "web": {"ttl_default": "5m"},
        "files": {},
        "override": {"ttl": [{"ttl": "1m"}]},
        "named": {"ttl_default": "5m", "session_cookies": ["session", "token*"]},
        "strip": {"set_cookie": "strip"},
        "public": {"ttl_default": "5m", "public": True},
    }
    with Rig(policies) as rig:
        yield rig


def page(*lines, header="cookie", gate=None):
    """A response that names the caller. It waits for `gate`."""

    def respond(request):
        assert gate is None or gate.wait(20)
        return answer(*lines, body=request.header(header) or "nobody")

    return respond


def is_hit(reply):
    return "; hit" in reply.header("cache-status")


def send(rig, stack, target, *lines, host="web.test"):
    client = stack.enter_context(rig.client())
    return client.send("\r\n".join([f"GET {target} HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode())


def wait_for_requests(rig, count):
    wait_until(lambda: rig.agent.get("/status")["in_flight"] == count, f"{count} requests in flight")


@pytest.mark.parametrize(
    "header",
    [
        *("Cookie", "X-Api-Key", "apikey", "X_Auth_Token", "Private-Token", "X-Session-Id", "X-Forwarded-User", "X-Tenant", "X-Client-Id"),
        *("X-Sub", "X-Subject", "X-UPN", "X-Caller", "X-On-Behalf-Of", "Remote-Name", "Sec-Username", "X-Consumer-Custom-ID"),
        *("ssl-client-subject-dn", "X-SSL-Client-S-DN", "X-SSL-Client-CN", "X-SSL-Client-Serial", "X-Client-Fingerprint"),
        *("X-Player-Id", "X-MemberId", "X-Device-Id", "X-Team-Id", "X-Org", "OpenAI-Project", "X-Telegram-Init-Data", "X-Access-Code"),
        *("X-Licence", "X-Pass", "X-Clave", "X-Shop", "X-User-Type", "l5d-client-id", "CloudFront-Viewer-Cert-Subject", "X-Q"),
        *("X-Original-URI", "X-Original-URL", "X-Original-Method", "X-Forwarded-Uri", "X-Forwarded-Method", "X-Envoy-Original-Path"),
    ],
)
def test_each_credential_has_its_own_response(rig, header):
    target = rig.script(page(header=header))
    for was_stored in (False, True):
        for user in ("ann", "bob", "nobody"):
            reply = rig.get(target, *([] if user == "nobody" else [f"{header}: {user}"]))
            assert (reply.body.decode(), is_hit(reply)) == (user, was_stored)


@pytest.mark.parametrize(
    "line",
    [
        *("User-Agent: other", "Sec-Fetch-User: ?1", "Idempotency-Key: 1", "Referer: /", "X-Request-Id: 1", "Postman-Token: 1"),
        *("DNT: 1", "CDN-Loop: a", "Device-Memory: 8", "X-Device-Type: phone", "X-App-Version: 1", "X-Amz-Cf-Id: 1"),
    ],
)
def test_known_headers_leave_a_request_anonymous(rig, line):
    target = rig.script(page())
    rig.get(target)
    assert is_hit(rig.get(target, line))


INTERMEDIARIES = {
    "browser": "Sec-CH-UA Sec-CH-UA-Mobile Sec-Fetch-Site Upgrade-Insecure-Requests Accept-Language Priority Origin X-Requested-With",
    "ingress-nginx": "X-Request-ID X-Real-IP X-Forwarded-For X-Scheme X-Original-Forwarded-For",
    "Cloudflare": "CF-Ray CF-Visitor CF-IPCountry CF-Connecting-IP True-Client-IP",
    "AWS": "X-Amzn-Trace-Id CloudFront-Viewer-Country CloudFront-Is-Mobile-Viewer amz-sdk-invocation-id",
    "Azure": "X-Azure-Ref X-Azure-ClientIP X-ARR-LOG-ID Request-Id x-ms-client-request-id",
    "Envoy": "X-Envoy-External-Address X-Envoy-Attempt-Count X-Envoy-Expected-Rq-Timeout-Ms X-B3-TraceId X-B3-Sampled",
    "tracers": "baggage sentry-trace X-Datadog-Parent-Id uber-trace-id newrelic X-Cloud-Trace-Context elastic-apm-traceparent",
    "applications": "X-Correlation-ID X-Shop-Request-Id X_Trace_Id X-Request-Start X-Timestamp",
}


@pytest.mark.parametrize("sender", INTERMEDIARIES)
def test_clients_behind_common_software_share_responses(rig, sender):
    target = rig.script(page())
    names = INTERMEDIARIES[sender].split()
    rig.get(target, *(f"{name}: 1" for name in names))
    assert is_hit(rig.get(target, *(f"{name}: 2" for name in names)))


@pytest.mark.parametrize(
    ("host", "lines", "is_shared"),
    [
        ("files", [f"Last-Modified: {date(-864_000)}"], False),
        ("override", [], False),
        ("override", ["Cache-Control: max-age=0"], False),
        ("override", ["Cache-Control: max-age=60"], False),
        ("override", ["Cache-Control: public, max-age=0"], False),
        ("override", ["Cache-Control: s-maxage=0"], False),
        ("override", ["Cache-Control: public, max-age=60"], True),
        ("web", ["Cache-Control: must-revalidate"], False),
        ("web", ["Cache-Control: public"], False),
        ("web", ["Cache-Control: public, max-age=60"], True),
        ("web", ["Cache-Control: public", f"Expires: {date(3600)}"], True),
        ("web", ["Cache-Control: s-maxage=60"], True),
        ("web", ["Cache-Control: max-age=60"], False),
        ("web", [f"Expires: {date(3600)}"], False),
        ("web", ["CDN-Cache-Control: max-age=60"], False),
        ("web", ["CDN-Cache-Control: public, max-age=60"], True),
        ("public", [], True),
        ("public", ["Cache-Control: private"], False),
        ("public", ["Vary: Cookie"], False),
    ],
)
def test_who_may_allow_sharing(rig, host, lines, is_shared):
    target = rig.script(page(*lines))
    rig.get(target, ANN, host=f"{host}.test")
    assert rig.get(target, BOB, host=f"{host}.test").body == (b"session=ann" if is_shared else b"session=bob")


def test_a_user_does_not_get_the_anonymous_page(rig):
    target = rig.script(page("Cache-Control: max-age=60"))
    assert [rig.get(target, *lines).body for lines in ([], [ANN], [])] == [b"nobody", b"session=ann", b"nobody"]
    assert rig.count(target) == 2


@pytest.mark.parametrize(
    ("host", "first", "second", "is_shared"),
    [
        ("web", "_ga=1; AWSALB=a", "_ga_X1=2; _fbp=3", True),
        ("web", "_ga=1; session=ann", "session=ann; _ga=2", True),
        ("web", "_ga=1; session=ann", "_ga=1; session=bob", False),
        ("web", "_ga=1; session=ann", "_ga=1", False),
        ("web", "theme=dark", "theme=light", False),
        ("named", "theme=dark", 'theme=light; consent={"a": 1, "b": 2}', True),
        ("named", "theme=dark; session=ann", "session=ann; theme=light", True),
        ("named", "theme=dark; session=ann", "theme=dark", False),
        ("named", "token.0=a; token.1=b", "token.0=a; token.1=c", False),
    ],
)
def test_which_cookies_count(rig, host, first, second, is_shared):
    target = rig.script(page())
    rig.get(target, f"Cookie: {first}", host=f"{host}.test")
    assert rig.get(target, f"Cookie: {second}", host=f"{host}.test").body.decode() == (first if is_shared else second)


def test_vary_compares_neutral_cookies_too(rig):
    target = rig.script(page("Vary: Cookie"))
    assert [rig.get(target, f"Cookie: _ga={number}").body for number in (1, 2)] == [b"_ga=1", b"_ga=2"]


def test_correcting_session_cookies_forgets_what_was_shared():
    with Rig({"web": {"ttl_default": "5m", "session_cookies": ["misspelt"]}}) as rig:
        target = rig.script(page())
        rig.get(target, ANN)
        rig.agent.config["services"]["web"]["cache"]["session_cookies"] = ["session"]
        rig.agent.write(rig.agent.config)
        rig.agent.post("/reload")
        assert rig.get(target).body == b"nobody"


REMOVES_COOKIE = """
from agent.hooks import Plugin, RequestChanges

class RemovesCookie(Plugin):
    def on_request(self, request):
        return RequestChanges(remove_headers=("Cookie",))
"""


@pytest.mark.parametrize("is_one_plugin", [True, False])
def test_headers_that_plugins_set_stand_in_for_removed_credentials(is_one_plugin, tmp_path):
    names_user, removes = {"set": {"X-Who": "{cookie:session}"}}, {"remove": ["Cookie"]}
    first = {"name": "header_rules", "config": {"rules": [{"request": names_user | removes if is_one_plugin else names_user}]}}
    (tmp_path / "second.py").write_text(REMOVES_COOKIE)
    second = {"name": "second", "path": str(tmp_path / "second.py")}
    with Rig({"web": {"ttl_default": "5m"}}, plugins=[first] if is_one_plugin else [first, second]) as rig:
        target = rig.script(page(header="x-who"))
        for was_stored in (False, True):
            for user, lines in (("ann", [ANN]), ("bob", [BOB]), ("nobody", [])):
                reply = rig.get(target, *lines)
                assert (reply.body.decode(), is_hit(reply)) == (user, was_stored)
        public = rig.script(page("Cache-Control: public, max-age=60"))
        rig.get(public, ANN)
        assert is_hit(rig.get(public, BOB))


def test_a_request_is_anonymous_once_a_plugin_has_removed_its_credentials():
    plugin = {"name": "header_rules", "config": {"rules": [{"request": {"remove": ["Cookie"]}}]}}
    with Rig({"web": {"ttl_default": "5m"}}, plugins=[plugin]) as rig:
        target = rig.script(page())
        assert rig.get(target, ANN).body == b"nobody"
        assert is_hit(rig.get(target))


def test_a_public_route_is_shared_between_tokens(rig):
    target = rig.script(page())
    rig.get(target, "Authorization: Bearer ann", host="public.test")
    assert is_hit(rig.get(target, "Authorization: Bearer bob", host="public.test"))


def test_many_users_do_not_displace_the_anonymous_response(rig):
    target = rig.script(page())
    requests = [[], *([f"Cookie: session={number}"] for number in range(100))]
    with rig.client() as client:
        assert not any(is_hit(client.get(target, "web.test", *lines)) for lines in requests)
        assert all(is_hit(client.get(target, "web.test", *lines)) for lines in requests)


@pytest.mark.parametrize("lines", [[], ["Cache-Control: max-age=60"], ["Cache-Control: public, max-age=0", 'ETag: "1"']])
def test_only_equal_credentials_share_a_fill(rig, lines):
    first, later = threading.Event(), threading.Event()
    target = rig.script(page(*lines, gate=first), page(*lines, gate=later))
    with ExitStack() as stack:
        leader = send(rig, stack, target, ANN)
        wait_until(lambda: rig.count(target) == 1, "the first request")
        waiters = [send(rig, stack, target, *lines) for lines in ([ANN], [BOB], [BOB], [], [], [])]
        wait_for_requests(rig, 7)
        first.set()
        assert leader.reply().body == b"session=ann"
        later.set()
        assert [client.reply().body for client in waiters] == [b"session=ann", *[b"session=bob"] * 2, *[b"nobody"] * 3]
    assert rig.count(target) == 3


def test_nobody_joins_another_users_stream(rig):
    finish = threading.Event()

    def events(request):
        yield b"HTTP/1.1 200 OK\r\nContent-Type: application/jsonl\r\nContent-Length: 12\r\n\r\n" + request.header("cookie").encode()
        assert finish.wait(20)
        yield b"\n"

    target = rig.script(events)
    with ExitStack() as stack:
        ann = send(rig, stack, target, ANN)
        wait_until(lambda: rig.agent.get("/cache")["filling_bytes"] > 0, "the first event")
        bob = send(rig, stack, target, BOB)
        wait_for_requests(rig, 2)
        finish.set()
        assert [ann.reply().body, bob.reply().body] == [b"session=ann\n", b"session=bob\n"]


@pytest.mark.parametrize(
    "fields",
    [
        b"Content-Type: text/event-stream; charset=utf-8",
        b"Content-Type: text/event-stream\r\nCache-Control: no-cache",
        b"Content-Type: application/jsonl\r\nCache-Control: no-cache",
    ],
)
def test_each_subscriber_gets_its_own_live_stream(rig, fields):
    finish = threading.Event()

    def events(request):
        yield b"HTTP/1.1 200 OK\r\n%b\r\nContent-Length: 8\r\n\r\nafter %b" % (fields, request.header("last-event-id").encode())
        assert finish.wait(20)
        yield b"\n"

    target = rig.script(events)
    with ExitStack() as stack:
        stack.callback(finish.set)
        first = send(rig, stack, target, ANN, "Last-Event-ID: 1")
        first.until(b"after 1")
        send(rig, stack, target, ANN, "Last-Event-ID: 2").until(b"after ")
        assert rig.count(target) == 2
    assert rig.get(target, ANN, "Last-Event-ID: 3").body == b"after 3\n"


def test_an_event_stream_with_its_own_lifetime_is_cached(rig):
    target = rig.script(page("Content-Type: text/event-stream", "Cache-Control: max-age=60"))
    assert [is_hit(rig.get(target)) for _ in range(2)] == [False, True]


@pytest.mark.parametrize("lines", [[], ["Cache-Control: public, max-age=0"]])
def test_a_stale_copy_covers_an_outage_only_for_its_user(rig, lines):
    target = rig.script(page('ETag: "1"', *lines), Close)
    rig.get(target, ANN, host="files.test")
    assert rig.get(target, BOB, host="files.test").status == 502
    assert rig.get(target, ANN, host="files.test").body == b"session=ann"


def not_modified(*lines, gate=None):
    def respond(request):
        assert gate is None or gate.wait(20)
        return "\r\n".join(["HTTP/1.1 304 Not Modified", *lines, "", ""]).encode()

    return respond


RENEWED = ("Set-Cookie: session=next", "Set-Cookie: csrf=next", "X-Refreshed-Token: next")


@pytest.mark.parametrize("host", ["files.test", "strip.test"])
@pytest.mark.parametrize(("conditions", "status", "body"), [([], 200, b"session=ann"), (['If-None-Match: "1"'], 304, b"")])
def test_a_client_gets_the_headers_of_its_revalidation(rig, host, conditions, status, body):
    target = rig.script(page('ETag: "1"'), not_modified(*RENEWED), not_modified())
    rig.get(target, ANN, host=host)
    reply = rig.get(target, ANN, *conditions, host=host)
    assert (reply.status, reply.body, rig.count(target)) == (status, body, 2)
    assert [value for name, value in reply.fields if name.lower() == "set-cookie"] == ["session=next", "csrf=next"]
    assert reply.header("x-refreshed-token") == "next"
    assert rig.get(target, ANN, host=host).header("set-cookie") is None


def test_a_304_made_from_a_new_response_keeps_its_headers(rig):
    target = rig.script(page('ETag: "1"'), page('ETag: "2"', "Set-Cookie: session=next"))
    rig.get(target, ANN, host="strip.test")
    reply = rig.get(target, ANN, 'If-None-Match: "2"', host="strip.test")
    assert (reply.status, reply.header("set-cookie")) == (304, "session=next")


def test_a_stale_copy_keeps_the_cookie_of_the_error_that_it_replaces(rig):
    target = rig.script(page("Cache-Control: max-age=0, stale-if-error=60"), answer("Set-Cookie: session=next", status=500))
    rig.get(target, ANN)
    reply = rig.get(target, ANN)
    assert (reply.body, reply.header("set-cookie")) == (b"session=ann", "session=next")


@pytest.mark.parametrize(("cookie", "renewed"), [(ANN, "session=next"), ("Cookie: _ga=1", None)])
def test_a_session_is_never_renewed_in_the_background(rig, cookie, renewed):
    target = rig.script(page("Cache-Control: max-age=0, stale-while-revalidate=60"), page("Set-Cookie: session=next"))
    rig.get(target, cookie)
    assert rig.get(target, cookie).header("set-cookie") == renewed


def test_waiters_do_not_get_the_cookie_of_anothers_revalidation(rig):
    gate = threading.Event()
    stale = answer("Cache-Control: public, max-age=60", "Age: 90", 'ETag: "1"')
    target = rig.script(stale, not_modified(*RENEWED, gate=gate), page())
    rig.get(target)
    with ExitStack() as stack:
        ann = send(rig, stack, target, ANN)
        wait_until(lambda: rig.count(target) == 2, "the revalidation")
        bob = send(rig, stack, target, BOB)
        wait_for_requests(rig, 2)
        gate.set()
        replies = [client.reply() for client in (ann, bob)]
    assert [(reply.body, reply.header("x-refreshed-token")) for reply in replies] == [(b"hello", "next"), (b"session=bob", None)]
    assert [request.header("cookie") for request in rig.seen[target]] == [None, "session=ann", "session=bob"]


def credential_steps(rig, target, *lines):
    request_id = uuid.uuid4().hex
    rig.get(target, f"X-Request-Id: {request_id}", *lines)
    explanation = rig.agent.get(f"/why?id={request_id}")
    return [step for step in explanation["steps"] if step["step"] == "credentials"]


def test_why_names_the_credentials_and_the_remedy(rig):
    target = rig.script(page())
    for _ in ("miss", "hit"):
        [step] = credential_steps(rig, target, f"{ANN}; _ga=1", "X-Licence: ann")
        assert step["headers"] == "cookie session, x-licence"
        assert "cache.session_cookies" in step["remedy"]
        assert "Cache-Control: public" in step["remedy"]
        assert "cache.public" in step["remedy"]
    assert credential_steps(rig, target) == []
    assert credential_steps(rig, target, "Cookie: _ga=1") == []
    [step] = credential_steps(rig, rig.script(page("Vary: Cookie")), "Cookie: _ga=1")
    assert step["headers"] == "Vary: Cookie"
    assert credential_steps(rig, rig.script(page("Cache-Control: public, max-age=60")), ANN) == []
