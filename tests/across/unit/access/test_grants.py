"""Which grants cover a request, and which a member's request needs."""

from unittest.mock import Mock

import pytest

from agent.access.api_guard import require_lease
from agent.access.member_guard import RULES, equivalent, on_document
from agent.access.policy import Policy
from agent.consensus.state.lease_owners import LeaseInfo
from agent.core.access import RequiredGrant
from agent.fleet.coordinator.access_control import ANONYMOUS, Caller
from agent.framework.access_config import AccessConfig, AccessGrant, AccessTls
from agent.roleplay.rooms.room import PRESENCE_QUERY
from agent.runtime.api.errors import ApiError

IDENTITY = "spiffe://cluster.local/ns/games/sa/server"
APP = Caller("app", "", "token")
ADMIN = Caller("root", "admin", "token")
GRANTS = {
    "app": (AccessGrant(resource="state", prefix="g/", allow="write"), AccessGrant(resource="admin", allow="write")),
    "/ns/games/*": (AccessGrant(resource="rooms"),),
    IDENTITY: (AccessGrant(resource="objects"),),
}
POLICY = Policy(AccessConfig(grants=GRANTS), lambda: IDENTITY)


def status_of(check, *arguments):
    try:
        check(*arguments)
    except ApiError as error:
        return error.status
    return 200


@pytest.mark.parametrize(("end", "is_allowed"), [(None, True), (b"g/z", True), (b"g0", True), (b"g0\0", False), (b"", False)])
def test_a_range_must_end_within_the_prefix(end, is_allowed):
    assert POLICY.allows(APP, RequiredGrant("state", "read", b"g/a", end)) == is_allowed


@pytest.mark.parametrize(
    ("caller", "need", "status"),
    [
        pytest.param(APP, RequiredGrant("state"), 200, id="any prefix will do"),
        pytest.param(APP, RequiredGrant("rooms"), 403, id="another resource"),
        pytest.param(APP, RequiredGrant(None), 403, id="no grant replaces the admin role"),
        pytest.param(ADMIN, RequiredGrant(None), 200, id="the admin role"),
        pytest.param(ADMIN, RequiredGrant("system"), 403, id="no role covers system keys"),
        pytest.param(ANONYMOUS, RequiredGrant("system"), 403, id="logging in would not help"),
        pytest.param(ANONYMOUS, RequiredGrant("state"), 401, id="no credentials"),
    ],
)
def test_roles_and_grants(caller, need, status):
    assert status_of(POLICY.require, caller, need) == status


@pytest.mark.parametrize(
    ("connection", "is_in_pod"),
    [
        ({"peername": ("127.0.0.1", 1)}, True),
        ({"peername": ""}, True),
        ({"peername": ("192.0.2.1", 1)}, False),
        ({"peername": ("127.0.0.1", 1), "ssl_object": "tls"}, False),
    ],
)
def test_only_the_pods_own_application_has_its_service_accounts_grants(connection, is_in_pod):
    caller = POLICY.identify(None, Mock(get_extra_info=connection.get))
    assert POLICY.allows(caller, RequiredGrant("rooms")) == is_in_pod
    assert not POLICY.allows(caller, RequiredGrant("objects"))


def test_a_member_has_the_grants_of_its_account_and_of_its_certificate():
    member = POLICY.workload(IDENTITY)
    assert [POLICY.allows(member, RequiredGrant(resource)) for resource in ("rooms", "objects", "state")] == [True, True, False]


@pytest.mark.parametrize(
    ("lease", "for_app", "for_admin"),
    [
        ({"owner": "app"}, 200, 200),
        ({"owner": "other", "names": (b"g/a",)}, 403, 200),
        ({"owner": "ann"}, 403, 200),
        ({}, 200, 200),
        ({"session": True}, 403, 200),
        ({"session": True, "names": (b"g/a",)}, 200, 200),
        ({"names": (b"g/a", b"h/a")}, 403, 200),
        ({"holds_system_keys": True}, 403, 403),
    ],
)
def test_who_may_use_a_lease(lease, for_app, for_admin):
    info = LeaseInfo(1, True, **lease)
    assert [status_of(require_lease, POLICY, caller, "write", 7, info) for caller in (APP, ADMIN)] == [for_app, for_admin]


@pytest.mark.parametrize(
    ("collection", "name", "resource", "prefix"),
    [
        ("rooms", "inn/1", "rooms", b"inn/1"),
        ("scene-events", "duel/@eu", "state", b"scenes/duel/"),
        ("persona-characters", "mira", "documents", b"personas/mira/"),
        ("user-characters", "ann/mira", "documents", b"personas/mira/"),
        ("personas", "mira~0123456789abcdef/chat", "documents", b"personas/mira/"),
    ],
)
@pytest.mark.parametrize("operation", ["read", "write"])
def test_an_applications_grant_covers_the_documents_that_its_agent_keeps_for_it(operation, collection, name, resource, prefix):
    assert equivalent(on_document(operation, collection, name)) == RequiredGrant(resource, operation, prefix)


@pytest.mark.parametrize("collection", ["notes", "zones"])
def test_no_other_grant_covers_an_ordinary_document(collection):
    assert equivalent(on_document("read", collection, "mira~0123456789abcdef/chat")) is None


def test_any_grant_on_documents_allows_checking_one_api_key_but_neither_listing_nor_changing_them():
    needs = [on_document(operation, "revoked-api-keys", name) for operation, name in [("read", "ann"), ("read", ""), ("write", "ann")]]
    assert list(map(equivalent, needs)) == [RequiredGrant("documents"), None, None]


@pytest.mark.parametrize(
    ("collection", "payload", "operation"),
    [
        ("rooms", PRESENCE_QUERY, "read"),
        ("rooms", PRESENCE_QUERY + b"edit", "write"),
        ("notes", PRESENCE_QUERY, "write"),
        ("zones", PRESENCE_QUERY, "write"),
    ],
)
def test_a_reader_may_broadcast_only_a_question_for_a_rooms_participants(collection, payload, operation):
    needs = RULES["broadcast"](Mock(collection=collection, topic="inn", payload=payload))
    assert list(needs) == [on_document(operation, collection, "inn")]


@pytest.mark.parametrize(
    ("need", "text"),
    [
        (RequiredGrant(None), "the role admin"),
        (RequiredGrant("state", "write", b"a", b"b"), "write access to state in the whole range from 'a'"),
        (RequiredGrant("admin", role="viewer"), "the role viewer or read access to admin"),
        (RequiredGrant("rooms", "read", b"x" * 200), f"read access to rooms '{'x' * 100}'"),
    ],
)
def test_a_refusal_names_what_is_missing(need, text):
    assert str(need) == text


@pytest.mark.parametrize("need", [RequiredGrant("documents"), *(RequiredGrant(one, "read", b"rooms/inn") for one in ("admin", "state"))])
def test_only_a_named_document_has_an_equivalent_grant(need):
    assert equivalent(need) is None


def test_a_client_certificate_names_its_caller():
    tls = AccessTls(certificate="tls.crt", key="tls.key", trust_domain="cluster.local", roles={"/ns/games": "operator"})
    connection = {"peercert": {"subjectAltName": [("URI", IDENTITY)]}}
    caller = Policy(AccessConfig(tls=tls)).identify(None, Mock(get_extra_info=connection.get))
    assert (caller.name, caller.role) == (IDENTITY, "operator")


@pytest.mark.parametrize("kind", ["lease", "session"])
def test_a_refusal_does_not_reveal_what_a_lease_holds(kind):
    with pytest.raises(ApiError, match=f"^{kind} 7 belongs to another caller$"):
        require_lease(POLICY, APP, "read", 7, LeaseInfo(1, True, session=kind == "session", names=(b"secret",)))
