"""The operator's own CA in place of the built-in one."""

import ssl
import time
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.core.identity.config import IssuerClientConfig
from agent.fleet.identity.authority import advance, external_root, new_request, renewal_delay_s, sign
from agent.fleet.identity.renewal import Renewal
from agent.proxy.tls_contexts import WorkloadTls
from agent.runtime.tls.mutual import TlsFiles
from tests.harness.net.certificate_authority import Authority

OVERLAP_S = 100


@pytest.fixture
def root():
    """Its certificate lasts an hour, so one made at import would expire during a long run."""
    return Authority("root")


def intermediate(name, now, root):
    return external_root(*Authority(name, root).pem(), root.pem()[0], now)


def workload(folder, state, now):
    key, request = new_request()
    folder.mkdir()
    (folder / "svid").write_text(sign(state.signer(now), request, "spiffe://d/web", time.time(), 600) + key.decode())
    (folder / "bundle").write_text(state.bundle())
    return WorkloadTls(TlsFiles(str(folder / "svid"), str(folder / "svid"), str(folder / "bundle")), "d")


def handshake(client, server):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.client_context().wrap_bio(down, up), server.server_context().wrap_bio(up, down, server_side=True)
    for end in ends * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return [server.check(end.getpeercert()) for end in ends]


def test_clusters_under_one_root_trust_each_other_through_a_rotation(tmp_path, root):
    now = time.time()
    eu, us = (advance(None, now, 0, 3600, OVERLAP_S, intermediate(name, now, root)) for name in ("eu", "us"))
    renewed = intermediate("eu 2", now, root)
    rotated = advance(eu, now + 1, 0, 3600, OVERLAP_S, renewed)
    assert rotated.signer(now + 1).certificate == renewed.certificate
    assert rotated.bundle() == us.bundle() == root.pem()[0].decode()
    assert handshake(workload(tmp_path / "eu", rotated, now + 1), workload(tmp_path / "us", us, now)) == ["spiffe://d/web"] * 2


def test_a_new_root_is_distributed_before_it_signs(tmp_path, root):
    now = time.time()
    built_in, own = advance(None, now, 0, 3600, OVERLAP_S), intermediate("eu", now, root)
    both = advance(built_in, now, 0, 3600, OVERLAP_S, own)
    assert both.signer(now + OVERLAP_S - 1) == built_in.roots[0]
    assert handshake(workload(tmp_path / "old", both, now), workload(tmp_path / "new", both, now + OVERLAP_S)) == ["spiffe://d/web"] * 2
    assert advance(both, now + 2 * OVERLAP_S + 1, 0, 3600, OVERLAP_S, own).bundle() == root.pem()[0].decode()


@pytest.mark.parametrize("same_root", [True, False])
@pytest.mark.parametrize("left_s", [60, 3600, 86_000])
def test_ca_replaced_on_its_last_day_leaves_no_agent_without_a_certificate(root, same_root, left_s):
    start, life_s = time.time(), 86_400
    old = replace(intermediate("old", start, root), expires=start + left_s)
    new = replace(intermediate("new", start, root if same_root else Authority("other")), expires=start + 365 * life_s)
    state = advance(advance(None, start, 0, 0, life_s, old), start, 0, 0, life_s, new)
    now = start + renewal_delay_s(old, start, life_s)  # the agent renewed just before the replacement
    assert same_root or now < state.roots[-1].signs_from  # so it trusts the new root before any peer uses it
    while state.signer(now) == old:
        now += renewal_delay_s(old, now, life_s)
    assert now < old.expires
    assert renewal_delay_s(state.signer(now), now, life_s) == life_s / 3


@pytest.mark.parametrize("chain_has_anchor", [False, True])
def test_an_intermediate_can_be_the_anchor(tmp_path, root, chain_has_anchor):
    """As cert-manager writes it when the root is kept offline."""
    now, company = time.time(), Authority("company", root, path_length=1)
    certificate, key = Authority("eu", company).pem()
    anchor = company.pem()[0]
    state = advance(None, now, 0, 3600, OVERLAP_S, external_root(certificate + anchor * chain_has_anchor, key, anchor, now))
    assert state.bundle() == anchor.decode()
    assert handshake(workload(tmp_path / "a", state, now), workload(tmp_path / "b", state, now)) == ["spiffe://d/web"] * 2
    config = IssuerClientConfig(url="https://issuer", trust_bundle=state.bundle(), directory=str(tmp_path))
    assert Renewal(config, "d", Mock()).issuer_context().verify_flags & ssl.VERIFY_X509_PARTIAL_CHAIN


def test_unusable_secrets_are_refused(tmp_path, root):
    certificate, key = Authority("eu", root).pem()
    root.write(tmp_path, "spiffe://d/web")
    leaf = [(tmp_path / name).read_bytes() for name in ("certificate.pem", "key.pem", "authorities.pem")]
    for files, message in (
        ((b"", key, b""), "expected PEM"),
        ((certificate, root.pem()[1], root.pem()[0]), "key of the first certificate"),
        ((certificate, key, b""), "self-signed root"),
        ((certificate, key, Authority("root").pem()[0]), "does not lead to"),
        (leaf, "not a CA"),
    ):
        with pytest.raises(ValueError, match=message):
            external_root(*files, time.time())
