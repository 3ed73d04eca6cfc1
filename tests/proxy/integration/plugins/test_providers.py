"""The guide's configuration for each identity provider admits that provider's tokens, and only those for this application."""

import json
import re
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import jwt
import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric import rsa

from agent.hooks import Answer, testing
from plugins.auth import Auth
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

PAGE = (ROOT / "docs/guides/plugins.md").read_text(encoding="utf-8")
SHOWN = yaml.safe_load(re.findall(r"<!-- tested: providers -->\n```yaml\n(.*?)```", PAGE, re.DOTALL)[0])
SIGNING, OTHER = (rsa.generate_private_key(65537, 2048) for _ in range(2))
SECRET = "a-secret-of-at-least-32-characters"
ENTRA = "https://login.microsoftonline.com/TENANT_ID/v2.0"
COGNITO = "https://cognito-idp.REGION.amazonaws.com/POOL_ID"
GROUPS = [f"{number:08}-0000-0000-0000-000000000000" for number in range(200)]


def public(key, kid, **members):
    numbers = jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), True)
    return {"kty": "RSA", "n": numbers["n"], "e": numbers["e"], "kid": kid, "use": "sig", **members}


KEYS = [public(OTHER, "other", alg="RS256"), public(SIGNING, "key", alg="RS256")]
KEY_SETS = {
    "/realms/REALM/protocol/openid-connect/certs": [public(OTHER, "enc", alg="RSA-OAEP", use="enc"), KEYS[1]],
    "/.well-known/jwks.json": [key | {"x5t": "thumbprint"} for key in KEYS],
    "/service_accounts/v1/jwk/securetoken@system.gserviceaccount.com": KEYS,
    "/TENANT_ID/discovery/v2.0/keys": [public(SIGNING, "key", x5t="key", issuer=ENTRA)],
    "/POOL_ID/.well-known/jwks.json": KEYS,
}
CLAIMS = {
    "keycloak": {"iss": "https://HOST/realms/REALM", "aud": ["API_NAME", "account"], "sub": "ann", "typ": "Bearer", "azp": "page"},
    "auth0": {"iss": "https://DOMAIN/", "aud": ["API_IDENTIFIER", "https://DOMAIN/userinfo"], "sub": "ann"},
    "firebase": {"iss": "https://securetoken.google.com/PROJECT_ID", "aud": "PROJECT_ID", "sub": "ann", "firebase": {"identities": {}}},
    "entra": {"iss": ENTRA, "aud": "API_CLIENT_ID", "sub": "pairwise", "oid": "ann", "tid": "TENANT_ID", "ver": "2.0", "groups": GROUPS},
    "cognito": {"iss": COGNITO, "client_id": "APP_CLIENT_ID", "sub": "ann", "token_use": "access", "cognito:groups": ["admin"]},
}


def bearer(claims):
    times = {"iat": int(time.time()), "exp": int(time.time()) + 900}
    return "Authorization: Bearer " + jwt.encode(times | claims, jwt.Key.load(SIGNING, "RS256"), "RS256", {"kid": "key"})


def serve_keys(request):
    return response(json.dumps({"keys": KEY_SETS[request.target]}))


def agent_for(web, settings):
    services = {"web": {"hosts": ["*"], "endpoints": [web.address]}}
    return AgentProcess({"services": services, "plugins": [{"name": "auth", "config": {"jwt": settings}}]})


def wait_for_keys(agent):
    wait_until(lambda: agent.call("/readyz")[0] == 200, "the keys")


@pytest.mark.parametrize("name", CLAIMS)
def test_only_this_applications_tokens_pass(name):
    claims = CLAIMS[name]
    with Upstream(serve_keys) as provider, Upstream() as web:
        url = re.sub("https://[^/]+", f"http://{provider.address}", SHOWN[name]["jwks_url"])
        with agent_for(web, SHOWN[name] | {"jwks_url": url}) as agent, RawClient(agent.egress) as client:
            wait_for_keys(agent)
            assert client.get("/", "web", bearer(claims)).status == 200
            for claim in ("iss", "aud" if "aud" in claims else "client_id"):
                assert client.get("/", "web", bearer(claims | {claim: "another"})).status == 401
        assert [seen.header("x-user") for seen in web.requests] == ["ann"]


@pytest.mark.parametrize(
    ("claims", "is_admitted"),
    [
        ({"iss": COGNITO.replace("cognito-idp", "issuer-cognito-idp")}, True),
        ({"aud": "https://api.example.com"}, True),
        ({"aud": "https://other.example.com"}, False),
        ({"aud": "APP_CLIENT_ID", "client_id": None, "token_use": "id"}, False),
    ],
    ids=["updated issuer", "resource binding", "another resource", "ID token"],
)
def test_cognitos_kinds_of_token(claims, is_admitted):
    plugin = testing.configured(Auth, {"jwt": SHOWN["cognito"]})
    plugin.checker.set_provider_keys(json.dumps({"keys": KEYS}).encode())
    present = {name: value for name, value in (CLAIMS["cognito"] | claims).items() if value is not None}
    result = plugin.on_request(testing.request("/", [bearer(present).split(": ")]))
    assert isinstance(result, Answer) != is_admitted


def test_a_claim_can_be_selected_through_names_with_dots():
    paths = {"kubernetes.io.pod.name": "X-Pod", "https://shop.example/app.plan": "X-Plan", "a.b.c": "X-C", "sub.x": "X-None"}
    rules = [{"claims": {"kubernetes.io.namespace": ["shop"]}}]
    plugin = testing.configured(Auth, {"jwt": {"algorithms": ["HS256"], "secret": SECRET, "claims_to_headers": paths}, "rules": rules})
    claims = {"kubernetes.io": {"namespace": "shop", "pod": {"name": "web-1"}}, "https://shop.example/app": {"plan": "gold"}}
    token = jwt.encode({"sub": "ann", "exp": 2**33, "a": {"b.c": 1}, "a.b": {}, **claims}, jwt.Key.load(SECRET, "HS256"))
    result = plugin.on_request(testing.request("/", {"Authorization": f"Bearer {token}"}))
    assert result.set_headers == {"X-Pod": "web-1", "X-Plan": "gold", "X-C": "1"}


def test_a_redirect_to_another_server_is_followed_without_the_token(tmp_path):
    (tmp_path / "token").write_text("service-account\n")
    with Upstream(serve_keys) as provider, Upstream() as web:
        moved = response("", 302, [("Location", f"http://{provider.address}/.well-known/jwks.json")])
        with Upstream(moved) as first:
            fetch = {"jwks_url": f"http://{first.address}/keys", "jwks_token_file": str(tmp_path / "token")}
            with agent_for(web, SHOWN["auth0"] | fetch) as agent:
                wait_for_keys(agent)
        assert [server.requests[0].header("authorization") for server in (first, provider)] == ["Bearer service-account", None]


class KeysHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(response(json.dumps({"keys": KEYS})))


def test_a_private_authority_is_trusted_only_if_configured(tmp_path):
    certificate, key = str(tmp_path / "ca.pem"), str(tmp_path / "key.pem")
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=provider", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run([*command, "-out", certificate, "-keyout", key], check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with HTTPServer(("127.0.0.1", 0), KeysHandler) as provider, Upstream() as web:
        provider.socket = tls.wrap_socket(provider.socket, server_side=True)
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        settings = SHOWN["keycloak"] | {"jwks_url": f"https://127.0.0.1:{provider.server_port}/certs"}
        try:
            with agent_for(web, settings) as agent:
                assert "certificate" in wait_until(lambda: agent.event("keys not fetched"), "the warning")["error"]
            with agent_for(web, settings | {"jwks_authorities": certificate}) as agent, RawClient(agent.egress) as client:
                wait_for_keys(agent)
                assert client.get("/", "web", bearer(CLAIMS["keycloak"])).status == 200
        finally:
            provider.shutdown()


def test_keys_are_fetched_through_a_proxy():
    with Upstream(response(json.dumps({"keys": KEYS}))) as proxy, Upstream() as web:
        url = f"http://{web.address}/keys"
        with agent_for(web, SHOWN["auth0"] | {"jwks_url": url, "jwks_proxy": f"http://{proxy.address}"}) as agent:
            wait_for_keys(agent)
        assert proxy.requests[0].target == url


@pytest.mark.parametrize("setting", ["issuer", "audience"])
def test_a_provider_needs_an_issuer_and_an_audience(setting):
    settings = {name: value for name, value in SHOWN["firebase"].items() if name != setting}
    with pytest.raises(ValueError, match=f"jwt.{setting}: found none"):
        testing.configured(Auth, {"jwt": settings})
    assert testing.configured(Auth, {"jwt": settings | {setting: []}}).checker is not None


@pytest.mark.parametrize(
    ("claims", "header", "is_admitted"),
    [
        ({"sub": 42, "jti": 7}, {}, True),
        ({"iat": 2**32}, {}, True),
        ({"sub": "\ud800"}, {}, True),
        ({"client_id": "page"}, {"typ": "at+jwt"}, True),
        ({"aud": "another"}, {}, False),
        ({"sub": ["ann"]}, {}, False),
        ({}, {"typ": "logout+jwt"}, False),
        ({"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}, {}, False),
    ],
)
def test_token_shapes(claims, header, is_admitted):
    plugin = testing.configured(Auth, {"jwt": {"algorithms": ["HS256"], "secret": SECRET}})
    token = jwt.encode({"sub": "ann", "exp": 2**33, **claims}, jwt.Key.load(SECRET, "HS256"), headers=header)
    result = plugin.on_request(testing.request("/", {"Authorization": f"Bearer {token}"}))
    assert isinstance(result, Answer) != is_admitted
