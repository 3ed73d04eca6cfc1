"""A value that the application failed to find is refused, instead of lifting the restriction that it was meant to be."""

import httpx
import pytest

from pilotfish import InvalidRequest, Sidecar
from tests.harness.agent import AgentProcess


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path_factory.mktemp("missing"))}}) as agent:
        yield agent.addresses["api"][0]


def test_a_condition_without_a_value_is_refused(api):
    with Sidecar(api, timeout_s=30) as sidecar:
        wallet = sidecar.documents.document("wallets", "ann")
        wallet.put({"gold": 1}, if_match=None, if_absent=True)
        writes = [
            lambda: wallet.put({"gold": 2}, if_match=None),
            lambda: wallet.patch({"gold": 2}, if_match=None),
            lambda: wallet.delete(if_match=None),
            lambda: sidecar.kv.put("key", "value", if_revision=None),
            lambda: sidecar.kv.delete("key", if_version=None),
            lambda: sidecar.objects.namespace("pages").put("key", b"value", if_version=None),
        ]
        for write in writes:
            with pytest.raises(InvalidRequest, match="found None"):
                write()
        assert wallet.get().value == {"gold": 1}


@pytest.mark.parametrize(
    ("query", "status"), [("user=&prefix=chats/", 400), ("prefix=chats/", 200), ("user=&all_users=false&prefix=chats/", 200)]
)
def test_a_blank_user_is_refused_except_as_the_previous_sdk_sends_it(api, query, status):
    assert httpx.get(f"http://{api}/v1/personas/mira/conversations?{query}", timeout=30, trust_env=False).status_code == status
