"""`pilotfish coordinator` on a real etcd: tokens, token reloads and a storage outage."""

import hashlib
import signal
from collections.abc import Callable, Iterator

import pytest

from agent.cli.main import main
from tests.harness.coordinator.etcd import BINARY, MISSING, Etcd
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.skipif(BINARY is None, reason=MISSING), pytest.mark.xdist_group("coordinator_process")]


Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def pilotfish(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """The command in this process: exit code and what it printed."""

    def run(*words: str, **environ: str) -> tuple[int, str, str]:
        with monkeypatch.context() as patch:
            for name, value in environ.items():
                patch.setenv(name, value)
            code = main(list(words))
        told = capsys.readouterr()
        return code, told.out, told.err

    return run


def new_token(pilotfish: Run) -> tuple[str, str]:
    """A token and its hash, as the command makes them."""
    token, digest = (line.split()[1] for line in pilotfish("coordinator", "--new-token")[1].splitlines())
    assert hashlib.sha256(token.encode()).hexdigest() == digest
    return token, digest


@pytest.fixture(scope="module")
def etcd() -> Iterator[Etcd]:
    with Etcd() as running:
        yield running


def test_commands_need_a_token_and_tokens_change_by_reload(etcd: Etcd, pilotfish: Run) -> None:
    first, digest = new_token(pilotfish)
    section = {
        "store": {"kind": "etcd", "endpoints": etcd.urls, "prefix": "tokens/"},
        "anonymous": "",
        "tokens": [{"name": "ada", "role": "operator", "sha256": digest}],
    }
    with CoordinatorProcess(section) as replica:
        where = {"PILOTFISH_COORDINATOR": replica.addresses["coordinator"][0]}
        code, _, wrong = pilotfish("fleet", "status", **where)
        assert code == 1 and "this needs the role viewer" in wrong
        assert "is not known" in pilotfish("fleet", "status", PILOTFISH_TOKEN="guess", **where)[2]
        wait_until(lambda: "test-1" in pilotfish("fleet", "status", PILOTFISH_TOKEN=first, **where)[1], "the replica to register")
        second, digest = new_token(pilotfish)
        replica.config["coordinator"]["tokens"].append({"name": "bob", "role": "operator", "sha256": digest})
        replica.write()
        replica.post("/reload")
        assert pilotfish("fleet", "resign", PILOTFISH_TOKEN=second, **where)[0] == 0
        shown = pilotfish("audit", "show", PILOTFISH_TOKEN=first, **where)[1]
        assert "bob" in shown and "leader.resign" in shown
        assert digest not in replica.call("/config")[1].decode()


@pytest.mark.slow
def test_replica_reports_no_leader_without_storage(etcd: Etcd, pilotfish: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.cli.coordinator_client.FAILOVER_WAIT_S", 0.0)
    section = {"store": {"kind": "etcd", "endpoints": etcd.urls, "prefix": "cut/", "timeout": "500ms"}}
    with CoordinatorProcess(section) as replica:
        wait_until(lambda: ask(replica, "GET", "/healthz")[1]["is_leader"], "it to lead")
        term = ask(replica, "GET", "/v1/status")[1]["term"]
        etcd.signal(0, signal.SIGSTOP)
        try:
            wait_until(lambda: not ask(replica, "GET", "/healthz")[1]["is_leader"], "it to lead no more")
            status, told = ask(replica, "GET", "/v1/status")
            assert status == 200 and not told["store"]["available"] and told["store"]["problem"]
            assert ask(replica, "POST", "/v1/leader/resign", {})[0] == 503
            assert ask(replica, "GET", "/v1/audit")[1]["error"] == "store_unavailable"
            others = f"{replica.addresses['coordinator'][0]},127.0.0.1:1"  # an unreachable replica gives a less specific error
            assert "no replica leads" in pilotfish("fleet", "agents", PILOTFISH_COORDINATOR=others)[2]
        finally:
            etcd.signal(0, signal.SIGCONT)
        wait_until(lambda: ask(replica, "GET", "/v1/status")[1]["term"] > term, "it to lead again, in another term")
