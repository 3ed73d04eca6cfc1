"""Every feature reaches servers whose sidecars are strict, by any of their addresses, and during outages of discovery."""

import subprocess
import sys

import httpx
import psycopg
import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess, build_directory
from tests.harness.cluster.mesh import KEY
from tests.harness.documents.regions import DocumentRegions
from tests.harness.kubernetes.mesh import Mesh, ready
from tests.harness.net.addresses import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.proxy.tcp_server import exchange, split, tcp_server
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import BOUND_S, wait_until
from tests.roleplay.integration.chat.test_replies import see

PASS = {"egress": {"unmatched": "pass", "passthrough": {"timeouts": {"connect": BOUND_S}}}}
WEB = "spiffe://cluster.local/ns/shop/sa/web"


def reflect(connection):
    """Responds with the request, or with an error to anything but HTTP."""
    request = connection.recv(65536)
    status = b"200 OK" if request.startswith(b"GET") else b"400 Bad Request"
    connection.sendall(b"HTTP/1.1 %b\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (status, len(request), request))


def get(agent, url):
    return httpx.get(url, proxy=agent.url, timeout=BOUND_S)


def behind_sidecar(mesh, account, *ports, hosts=1, **config):
    """A strict sidecar in front of servers on 127.0.0.1. The first of its addresses is the pod's."""
    addresses = [loopback_address() for _ in range(hosts)]
    mesh.register(account, addresses[0])
    return mesh.start(account, config, expose=[f"{host}:{port}" for host in addresses for port in ports]), addresses


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with Mesh(tmp_path_factory.mktemp("mesh")) as mesh:
        yield mesh


@pytest.fixture(scope="module")
def api(mesh):
    """The port of the Service `api`, and its addresses by kind."""
    with tcp_server(reflect) as address:
        port = split(address)[1]
        _, addresses = behind_sidecar(mesh, "api", port, hosts=5)
        pod, cluster_ip, balancer, external, node = addresses
        spec = {"clusterIPs": [cluster_ip], "externalIPs": [external], "ports": [{"port": port, "nodePort": port}]}
        slice_fields = {"addressType": "IPv4", "ports": [{"port": port}], "endpoints": [{"addresses": [pod]}]}
        mesh.api.put("endpointslices", "api", {"labels": {"kubernetes.io/service-name": "api"}}, **slice_fields)
        mesh.api.put("services", "api", spec=spec, status={"loadBalancer": {"ingress": [{"ip": balancer}]}})
        mesh.api.put("nodes", "node", {"namespace": ""}, status={"addresses": [{"address": node}]})
        yield port, addresses


def test_every_address_of_a_workload_gets_mtls(mesh, api):
    port, addresses = api
    services = {
        f"entry-{index}": {"hosts": [f"entry-{index}"], "endpoints": [f"{host}:{port}"], "timeouts": {"connect": BOUND_S}}
        for index, host in enumerate(addresses)
    }
    with mesh.agent("web", {**PASS, "services": services}) as web:
        ready(web)
        for url in (*(f"http://{host}:{port}/" for host in addresses), *(f"http://{name}/" for name in services)):
            wait_until(lambda url=url: WEB in get(web, url).text, f"an authenticated request to {url}")


def test_features_connect_only_once_the_certificate_has_arrived(mesh, monkeypatch):
    respond, refusals = mesh.api.identity.respond, [503, 503]

    def refuse_the_first_reviews(method, path, body):
        return (refusals.pop(), {}) if path.endswith("/tokenreviews") and refusals else respond(method, path, body)

    with RedisServer() as redis:
        _, (pod,) = behind_sidecar(mesh, "early-redis", redis.port)
        monkeypatch.setattr(mesh.api.identity, "respond", refuse_the_first_reviews)
        with mesh.agent("early", {"tiers": {"l2": {"nodes": [f"{pod}:{redis.port}"]}}}) as agent:
            assert agent.event("certificate renewal failed")
            ready(agent)
            assert agent.events.index(agent.event("certificate issued")) < agent.events.index(agent.event("ready"))
            assert not [event for event in agent.events if "no certificate" in str(event)]


@pytest.mark.slow
def test_a_gateway_reaches_a_strict_export(mesh, api):
    port, addresses = api
    links = {region: {"address": f"{loopback_address()}:7960"} for region in ("eu", "us")}

    def gateway(region, **network):
        return {"agent": {"region": region}, "network": {"bind": links[region]["address"], "keys": [KEY], "gateways": links, **network}}

    tunnel = f"{loopback_address()}:7001"
    with (
        mesh.agent("gateway", gateway("us", exports={"api": {"address": f"{addresses[1]}:{port}"}})) as far,
        AgentProcess(gateway("eu", tunnels={"api": {"listen": tunnel, "region": "us"}})),
    ):
        ready(far)
        wait_until(lambda: b"/ns/shop/sa/gateway" in exchange(tunnel, b"GET / HTTP/1.1\r\nHost: api\r\n\r\n"), "a response")


@pytest.mark.slow
def test_first_call_during_an_api_server_outage_gets_mtls(mesh, api, monkeypatch):
    port, addresses = api
    with mesh.agent("web", PASS) as web:
        ready(web)
        monkeypatch.setattr(mesh.api, "down", True)
        mesh.api.drop_watches()
        wait_until(lambda: b"discovery_synced 0" in mesh.injector.ask("/metrics")[1], "the injector to notice", interval_s=0.5)
        assert WEB in get(web, f"http://{addresses[1]}:{port}/").text


@pytest.mark.slow
def test_calls_during_an_injector_outage_are_never_downgraded_silently(tmp_path):
    with Mesh(tmp_path) as mesh, tcp_server(reflect) as meshed, tcp_server(reflect, loopback_address()) as plain:
        port = split(meshed)[1]
        server, (host,) = behind_sidecar(mesh, "api", port)
        config = {**PASS, "discovery": {"fallback_after": "0s"}}
        newcomer, strict, permissive = mesh.start("web", config), mesh.start("a", config), mesh.start("b", config, mode="permissive")
        for caller in (strict, permissive):
            wait_until(lambda caller=caller: "spiffe://" in get(caller, f"http://{host}:{port}/").text, "the identity")
        mesh.injector.process.terminate()
        for caller in (newcomer, strict, permissive):
            wait_until(lambda caller=caller: not caller.metric("pilotfish_discovery_connected"), "the outage")
        assert WEB in get(newcomer, f"http://{host}:{port}/").text
        assert get(newcomer, f"http://{plain}/").is_success
        assert newcomer.metric("pilotfish_discovery_plaintext_fallbacks_total") == 1
        server.stop()
        with tcp_server(reflect, host, port):  # the workload comes back without mTLS, as after a rollback of the chart
            assert get(permissive, f"http://{host}:{port}/").is_success
            assert get(strict, f"http://{host}:{port}/").is_server_error
        wait_until(lambda: permissive.event("connecting without mTLS while discovery is unavailable"), "the warning")


@pytest.mark.slow
def test_a_volume_that_missed_a_ca_rotation_recovers(mesh, tmp_path):
    with mesh.agent("returning", {}) as before:
        ready(before)
    with Mesh(tmp_path) as rotated:
        (tmp_path / "returning").symlink_to(mesh.folder / "returning")
        after = rotated.start("returning", {})
        wait_until(lambda: after.event("certificate issued"), "a certificate from the new CA")


def test_all_features_work_together_under_strict_mtls(mesh, tmp_path):
    with RedisServer() as redis, PostgresServer() as postgres:
        cache = loopback_address()
        mesh.register("stores", cache)
        inbound = {"listen": {"ingress": f"{cache}:0"}, "application": {"endpoints": [redis.address], "protocol": "tcp"}}
        stores, (host,) = behind_sidecar(mesh, "stores", postgres.port, **inbound)
        own = loopback_address()
        config = {
            "api": {"listen": "127.0.0.1:0"},
            "cluster": {"bind": f"{own}:0", "plaintext": True},
            "consensus": {"bind": f"{own}:0", "memory": True, "voters": 1, "bootstrap": ["test-1"], "timing": {"settle": "100ms"}},
            "documents": {"data": str(tmp_path / "documents")},
            "objects": {},
            "tiers": {"l2": {"nodes": stores.addresses["ingress"], "timeout": "10s", "connect_timeout": "10s"}},
            "database": {
                "listen": "127.0.0.1:0",
                "connect_timeout": BOUND_S,
                "shards": {"a": f"postgresql://{USER}:{PASSWORD}@{host}:{postgres.port}/postgres"},
                "tables": {"notes": {"key": "id"}},
            },
            "access": {
                "anonymous": "viewer",
                "grants": {
                    "/ns/shop/sa/game": [{"resource": name, "allow": "write"} for name in ("objects", "documents", "rooms")],
                    "/ns/shop/*": [{"resource": "state", "prefix": "game/", "allow": "write"}],
                    "/ns/shop/sa/other": [{"resource": "state", "allow": "write"}],
                },
            },
        }
        with mesh.agent("game", config) as game:
            ready(game)
            (tmp_path / "schema.sql").write_text("CREATE TABLE notes (id bigint PRIMARY KEY, body text)")
            init = [sys.executable, "-m", "agent", "database", "init", "--buckets=2", f"--schema={tmp_path}/schema.sql"]
            done = subprocess.run([*init, f"--config={game.path}"], cwd=build_directory(), capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            use_every_feature(game, redis)
        assert stores.metric("pilotfish_identity_denials_total", reason="plaintext") == 0


class StrictRegion(DocumentRegions):
    """Its agents have strict workload identities, and their links use mTLS instead of the cluster's key."""

    def __init__(self, mesh, directory, *names):
        super().__init__(directory, *names, relayed=False)
        self._mesh = mesh
        self._authority = Authority()

    def start(self, name):
        files = self._authority.write(self.directory / f"{name}-tls", f"spiffe://fish.test/{name}")
        config = self.config(name)
        tls = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities, "trust_domain": "fish.test"}
        config["cluster"]["tls"] = tls
        self.agents[name] = ready(self.enter_context(self._mesh.agent(name, config, mode="strict")))


def test_room_edits_and_live_replies_are_pushed_under_strict_mtls(mesh, tmp_path):
    with StrictRegion(mesh, tmp_path, "eu", "eu-client") as region:
        owner, client = region.client("eu"), region.client("eu-client")
        with owner.rooms.join("tavern") as near, client.rooms.join("tavern") as far:
            near.append_text("story", "The door opens.")
            wait_until(lambda: far.text("story") == "The door opens.", "the owner's edit")
            far.append_text("story", " A ranger enters.")
            wait_until(lambda: near.text("story") == "The door opens. A ranger enters.", "the client's edit")

        watch = client.persona("mira").watch("ann/chat", tokens=True)
        next(watch)
        with owner.persona("mira").stream_message("ann/chat", "mira") as reply:
            for token in ("Well ", "met"):
                reply.write(token)
                see(watch, reply.text)
        see(watch, "Well met", "complete")


def use_every_feature(game, redis):
    api = f"http://{game.addresses['api'][0]}"
    with psycopg.connect(f"postgresql://{USER}:{PASSWORD}@{game.addresses['database'][0]}/postgres", autocommit=True) as router:
        router.execute("INSERT INTO notes VALUES (1, 'sealed')")
        assert router.execute("SELECT body FROM notes WHERE id = 1").fetchone() == ("sealed",)
    with Sidecar(api, timeout_s=BOUND_S) as sidecar:
        wait_until(lambda: httpx.put(f"{api}/v1/kv/game/turn", content="1", timeout=BOUND_S).is_success, "a leader")
        assert httpx.put(f"{api}/v1/kv/other/turn", content="1", timeout=BOUND_S).status_code == 403
        wait_until(lambda: sidecar.objects.namespace("cards").put("ace", "spades") and redis.cli("DBSIZE"), "the object in Redis")
        sidecar.persona("innkeeper").remember("The ranger owes two coins", lore=True)
        assert [memory.content for memory in sidecar.persona("innkeeper").recall()] == ["The ranger owes two coins"]
        with sidecar.rooms.join("tavern") as room:
            room.append_text("story", "The door opens.")
        with sidecar.rooms.join("tavern") as room:
            assert room.text("story") == "The door opens."


@pytest.mark.slow
def test_the_redis_command_reaches_a_strict_server(mesh):
    with RedisServer() as redis:
        host = loopback_address()
        mesh.register("redis", host)
        inbound = {"listen": {"ingress": f"{host}:0"}, "application": {"endpoints": [redis.address], "protocol": "tcp"}}
        server = mesh.start("redis", inbound)
        status = [sys.executable, "-m", "agent", "redis", "status", f"--timeout={BOUND_S}s", "--nodes", *server.addresses["ingress"]]

        def run(*options):
            return subprocess.run([*status, *options], cwd=build_directory(), capture_output=True, text=True, check=False)

        assert run().returncode == 1
        with mesh.agent("operator", {}) as operator:
            done = run(f"--config={ready(operator).path}")
        assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_the_qdrant_client_reaches_a_strict_server(mesh, tmp_path):
    requests = []
    with tcp_server(lambda connection: requests.append(connection.recv(65536).decode())) as address:
        port = split(address)[1]
        _, (host,) = behind_sidecar(mesh, "qdrant", port)
        sections = {"documents": {"data": str(tmp_path)}, "chat": {"qdrant": f"http://{host}:{port}"}}
        with mesh.agent("web", {"api": {"listen": "127.0.0.1:0"}, **sections}) as web:
            with Sidecar(ready(web).addresses["api"][0], timeout_s=BOUND_S) as sidecar:
                sidecar.persona("mira").remember("east", embedding=[1, 0], lore=True)
                wait_until(lambda: sidecar.persona("mira").recall(embedding=[1, 0]) and requests, "a request to Qdrant")
            assert WEB in requests[0] and f"{host}:{port}" in requests[0]
