"""Support bundles redact secrets in any form, and addresses on request."""

import json
import tarfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.cli.doctor.bundle import LOG_BYTES, AddressAliases, hidden, pack, tail, without_secrets
from agent.cli.doctor.collect import is_ours


@pytest.mark.parametrize(
    "text",
    [
        '{"password": "hunter2"}',
        "Authorization: Bearer hunter2",
        "authorization=Basic hunter2",
        "Cookie: hunter2",
        "api-key=hunter2&x=1",
        "api_key: 'hunter2'",
        "redis://app:hunter2@10.0.0.1:6379/0",
        "GET /container/file?sv=2024-11-04&sig=hunter2%3D&se=2026-01-01",
        '{"target": "/maps?key=hunter2", "status": 200}',
        "X-Auth-Token: hunter2",
        '{"client_secret":"hunter2","a":1}',
        "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----",
        "-----BEGIN EC PRIVATE KEY-----\nhunter2",
        "hunter2\n-----END PRIVATE KEY-----",
        "Cookie: theme=dark; session=hunter2",
        "Authorization: Token hunter2",
        'Authorization: Digest username="ada", response="hunter2"',
        "curl -H 'Authorization: ApiKey hunter2' http://web/",
        '{"authorization": "AWS4-HMAC-SHA256 Credential=a/b, Signature=hunter2"}',
        'password: "my own hunter2"',
        "pilotfish fleet status --token hunter2",
        r'{"text": "{\"password\": \"hunter2\"}"}',
        '{"tokens": ["a", "hunter2"]}',
        "sent eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.hunter2-and-more",
    ],
)
def test_secrets_are_hidden(text: str) -> None:
    assert "hunter2" not in without_secrets(text)


def test_json_stays_json() -> None:
    text = json.dumps({"password": "a", "tokens": ["b"], "cookie": "c", "name": "web"})
    assert hidden(json.loads(text)) == {"password": "***", "tokens": ["***"], "cookie": "***", "name": "web"}
    assert hidden({"secret": {"a": "b"}, "keys": ["c"], "tokens": 3}) == {"secret": {"a": "***"}, "keys": ["***"], "tokens": 3}
    line = '{"password": "a", "service": "web", "status": 200}'
    assert json.loads(without_secrets(line)) == {"password": "***", "service": "web", "status": 200}


@given(
    st.text(alphabet="abcdefghijklmnopqrstuvwxyz0123456789", min_size=6, max_size=40),
    st.sampled_from(["password", "secret", "token", "credential"]),
)
def test_any_value_of_a_secret_is_hidden(value: str, name: str) -> None:
    assert f"{name}=***" in without_secrets(f"before {name}={value} after")


def test_a_log_begins_with_a_whole_line(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_bytes(b'{"token": "hunter2"}\n' + b"x" * (LOG_BYTES - 10))
    assert tail(log) == "x" * (LOG_BYTES - 10)


@pytest.mark.parametrize(
    ("command", "ours"),
    [
        ("/opt/bin/python3 /opt/bin/pilotfish agent --config a.yaml", True),
        ("python -m agent coordinator", True),
        ("python -m agent agent", True),
        ("python -m agent doctor", False),
        ("consul agent -encrypt hunter2", False),
        ("vault agent", False),
    ],
)
def test_other_programs_named_agent_are_ignored(command: str, ours: bool) -> None:
    assert is_ours(command.split()) is ours


def test_address_pseudonyms_are_stable() -> None:
    names = AddressAliases()
    assert names.hide("10.0.0.1:80 -> 10.0.0.2, 10.0.0.1; 127.0.0.1") == "address-1:80 -> address-2, address-1; 127.0.0.1"
    assert names.hide("fe80::1:2 and 10.0.0.2") == "address-3 and address-2"


def test_bundle_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    target = tmp_path / "bundle.tar.gz"
    target.touch(0o644)
    pack(target, {"a.json": {"password": "hunter2", "at": "10.0.0.9"}, "b.txt": "plain"}, anonymous=True)
    assert target.stat().st_mode & 0o777 == 0o600
    with tarfile.open(target) as archive:
        file = archive.extractfile("pilotfish-doctor/a.json")
        assert file is not None and json.load(file) == {"password": "***", "at": "address-1"}
        assert archive.getnames() == ["pilotfish-doctor/a.json", "pilotfish-doctor/b.txt"]
