"""The watches of the Python, Node and browser clients end with what is stored, whatever happens between them and the store."""

from contextlib import ExitStack, contextmanager

import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient
from tests.harness.documents.screens import PYTHON, SCRIPT, screen, stored, write
from tests.harness.net.balancer import Balancer
from tests.harness.postgres.server import PostgresServer
from tests.harness.programs import ROOT, require_program
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
PROXY_RESPONSES = [
    (502, "<html>Bad Gateway</html>"),
    (500, ""),
    (521, "error code: 521"),
    (404, "default backend - 404"),
    (403, '{"message": "Forbidden"}'),
    (302, ""),
    (200, "<html>Back soon</html>"),
    (200, '{"status": "maintenance"}'),
]


@contextmanager
def running(folder, **documents):
    """Yields a backend's client, and the addresses of the API and the browser listener."""
    settings = {
        "api": {"listen": "127.0.0.1:0"},
        "documents": {"bind": "127.0.0.1:0", **(documents or {"data": str(folder)})},
        "cluster": {"bind": "127.0.0.1:0", "plaintext": True},
        "consensus": {"bind": "127.0.0.1:0", "memory": True, "voters": 1, "bootstrap": ["test-1"]},
        "rooms": {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": ["https://app.example.com"]}},
    }
    with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as backend:
        yield backend, agent.addresses["api"][0], agent.addresses["rooms"][0]


@contextmanager
def watching(application, backend, python_address, node_address, browser_address, **options):
    """Yields a function that waits until all three clients show what is stored, and returns that."""
    node = [require_program("node"), "--input-type=module", "--eval", SCRIPT]
    token = backend.user_token("ann", collections={"notes": "read"}, conversations={"mira": "read"}, scenes={"inn": "read"})

    def converge():
        expected = stored(backend)
        wait_until(lambda: in_python() == in_node() == in_browser() == expected, "the watchers to equal the store", 120)
        return expected

    with (
        screen(PYTHON, python_address, cwd=ROOT, **options) as in_python,
        screen(node, node_address, cwd=application, **options) as in_node,
        screen(node, browser_address, cwd=application, token=token, **options) as in_browser,
    ):
        yield converge


def test_watchers_drop_what_a_failover_has_lost(application, tmp_path):
    with PostgresServer() as primary, PostgresServer(primary=primary) as standby, ExitStack() as stack:
        dsn = f"postgresql://postgres:secret@127.0.0.1:{standby.port},127.0.0.1:{primary.port}/postgres"
        backend, api, browser = stack.enter_context(running(tmp_path, postgres=dsn))
        write(backend, "kept")
        before = stored(backend)
        (position,) = primary.query("SELECT pg_current_wal_lsn()")[0]
        wait_until(lambda: standby.query("SELECT pg_last_wal_replay_lsn() >= %s", [position])[0][0], "the standby")
        standby.stop()
        write(backend, "in-first-page")
        converge = stack.enter_context(watching(application, backend, api, api, browser))
        converge()
        write(backend, "pushed")
        backend.persona("mira").delete_message("ann/1", "kept")
        converge()
        plain = stack.enter_context(LiveClient(api))
        plain.send(1, "documents/notes?id=ann/pushed")
        plain.send(1, "documents/notes?id=ann/pushed", plain.page(1)["cursor"])

        primary.stop()
        standby.start().query("SELECT pg_promote()")
        write(backend, "after")
        after = converge()
        assert after["chat"] == before["chat"] | {"after": "after"}
        assert after["scene"] == {1: "kept", 2: "after"}
        assert [(note["id"], note["value"]) for note in plain.page(1)["documents"]] == [("ann/pushed", None)]


def test_watches_survive_whatever_a_load_balancer_answers(application, tmp_path):
    def all_have_asked():
        paths = (b"/v1/personas", b"/v1/documents", b"/v1/scenes")
        return all(path in b"".join(balancer.answered) for balancer in balancers for path in paths)

    with running(tmp_path) as (backend, api, browser), ExitStack() as stack:
        write(backend, "before")
        balancers = [stack.enter_context(Balancer(address)) for address in (api, api, browser)]
        converge = stack.enter_context(watching(application, backend, *(balancer.address for balancer in balancers)))
        converge()
        for status, body in PROXY_RESPONSES:
            for balancer in balancers:
                balancer.answer_with(f"HTTP/1.1 {status} X\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}".encode())
            wait_until(all_have_asked, f"every watch to get status {status}")
        write(backend, "after")
        for balancer in balancers:
            balancer.answer_with(None)
        assert converge()["scene"] == {1: "before", 2: "after"}


def test_first_page_may_take_longer_than_the_timeout(application, tmp_path):
    with running(tmp_path) as (backend, api, browser), ExitStack() as stack:
        for number in range(15):
            write(backend, f"long-{number}", "x" * 50_000)
        links = [stack.enter_context(Balancer(address, bytes_per_s=50_000)).address for address in (api, api, browser)]
        with watching(application, backend, *links, timeout_s=10) as converge:
            assert len(converge()["chat"]) == 15
