"""A browser signs in through the manual's recipe `authorize`, with the real oauth2-proxy and a mock identity provider."""

import json
import subprocess
import time
from contextlib import ExitStack, suppress
from urllib.parse import parse_qsl, urlencode, urlsplit

import httpx
import jwt
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.programs import require_slow_program
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_contract import stored
from tests.proxy.integration.plugins.test_docs import PAGE, RECIPES
from tests.proxy.integration.plugins.test_providers import KEYS, SIGNING

pytestmark = pytest.mark.slow
SHOWN_FLAGS = "--upstream=static://200 --set-xauthrequest --skip-provider-button"


def identity_provider(request):
    """OpenID Connect's code flow. The browser's header `X-Account` stands for the sign-in form."""
    issuer, url = f"http://{request.header('host')}", urlsplit(request.target)
    if url.path == "/authorize":
        query = dict(parse_qsl(url.query))
        granted = urlencode({"code": request.header("x-account"), "state": query["state"]})
        return response("", 302, [("Location", f"{query['redirect_uri']}?{granted}")])
    if url.path == "/token":
        user = dict(parse_qsl(request.body.decode()))["code"]
        claims = {"iss": issuer, "aud": "shop", "sub": user, "email": f"{user}@example.com", "exp": int(time.time()) + 900}
        token = jwt.encode(claims, jwt.Key.load(SIGNING, "RS256"), "RS256", {"kid": "key"})
        document = {"access_token": "opaque", "token_type": "Bearer", "expires_in": 900, "id_token": token}
    elif url.path == "/keys":
        document = {"keys": KEYS}
    else:
        endpoints = {"authorization_endpoint": "/authorize", "token_endpoint": "/token", "jwks_uri": "/keys"}
        document = {"issuer": issuer} | {name: issuer + path for name, path in endpoints.items()}
    return response(json.dumps(document), headers=[("Content-Type", "application/json")])


def responds(url):
    with suppress(httpx.TransportError):
        return httpx.get(url, trust_env=False).is_success
    return False


def test_two_users_sign_in_and_one_signs_out(tmp_path):
    program = require_slow_program("bin/oauth2-proxy")
    assert SHOWN_FLAGS in PAGE
    code, shown = RECIPES["authorize"]
    (tmp_path / "authorize.py").write_text(code)
    with ExitStack() as stack:
        provider = stack.enter_context(Upstream(identity_provider))
        web = stack.enter_context(Upstream(lambda request: stored(f"{request.header('x-auth-request-email')} {request.target}")))
        authz = f"{loopback_address()}:4180"
        flags = ["--provider=oidc", f"--oidc-issuer-url=http://{provider.address}", "--client-id=shop", "--client-secret=secret"]
        flags += [f"--http-address={authz}", "--email-domain=*", f"--cookie-secret={'s' * 32}", "--cookie-secure=false"]
        process = stack.enter_context(subprocess.Popen([program, *flags, *SHOWN_FLAGS.split()], env={}))
        stack.callback(process.kill)
        services = {"web": {"hosts": ["*"], "endpoints": [web.address], "cache": {"enabled": True}}, "authz": {"endpoints": [authz]}}
        agent = stack.enter_context(AgentProcess({"services": services, **shown}, path=tmp_path / "pilotfish.yaml"))
        wait_until(lambda: responds(f"http://{authz}/ping"), "oauth2-proxy to listen")

        for user in ("ann", "bob"):
            headers = {"X-Account": user, "X-Auth-Request-Email": "root@example.com"}
            browser = stack.enter_context(httpx.Client(base_url=agent.url, headers=headers, follow_redirects=True, trust_env=False))
            first, second = browser.get("/orders?page=2"), browser.get("/orders?page=2")
            assert [step.url.path for step in first.history] == ["/orders", "/authorize", "/oauth2/callback"]
            assert (first.text, second.text, second.history) == (f"{user}@example.com /orders?page=2", first.text, [])
            assert browser.post("/orders", data={"item": "1"}).text == f"{user}@example.com /orders"

        browser.get("/oauth2/sign_out", follow_redirects=False)
        assert browser.get("/orders?page=2", follow_redirects=False).headers["location"].startswith(f"http://{provider.address}/authorize")
