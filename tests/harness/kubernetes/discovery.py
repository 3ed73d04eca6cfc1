"""A real injector and agent, with a mock API server. The stand-in ClusterIP is a server on loopback."""

import asyncio
import json
from collections import Counter

import httpx
from aiohttp import web
from websockets.sync.client import connect

from agent.fleet.discovery.messages import PATH
from tests.harness.agent import AgentProcess
from tests.harness.kubernetes.injector import InjectorProcess
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.wait import wait_until


class Cluster(WatchApi):
    """Also runs the pods `a`, `b` and `c`, and the server `cluster-ip`."""

    async def _start(self):
        await super()._start()
        self.calls = Counter()
        self.bodies = []
        self._servers = web.ServerRunner(web.Server(self._respond, handler_cancellation=True))
        await self._servers.setup()
        self.ports = {}
        for name in ("a", "b", "c", "cluster-ip"):
            await web.TCPSite(self._servers, "127.0.0.1", 0).start()
            self.ports[name] = self._servers.addresses[-1][1]
        self.port = self.ports["cluster-ip"]

    def __exit__(self, *error):
        self.run(self._servers.cleanup())
        super().__exit__()

    async def _respond(self, request):
        name = {port: name for name, port in self.ports.items()}[request.transport.get_extra_info("sockname")[1]]
        self.calls[request.path] += 1
        if request.path == "/hang":
            await asyncio.Event().wait()
        if request.path == "/stream":
            await web.StreamResponse().prepare(request)
            await asyncio.Event().wait()
        body = {"pod": name, "target": request.path_qs, "headers": dict(request.headers), "size": len(await request.content.read())}
        self.bodies.append((name, request.path, body["size"]))
        return web.json_response(body, status=503 if request.path == "/fail" else 200, headers={"Cache-Control": "max-age=600"})

    def service(self, name, pods="", annotations=None, **spec):
        for one in pods:
            self.endpoint(name, one)
        metadata = {"uid": name, "annotations": {f"pilotfish.io/{key}": value for key, value in (annotations or {}).items()}}
        self.put("services", name, metadata, spec={"clusterIPs": ["127.0.0.1"], "ports": [{"name": "http", "port": self.port}], **spec})

    def endpoint(self, service, pod, zone="", **conditions):
        self.put(
            "endpointslices",
            f"{service}-{pod}",
            {"labels": {"kubernetes.io/service-name": service}},
            addressType="IPv4",
            ports=[{"name": "metrics", "port": 1}, {"name": "http", "port": self.ports[pod]}],
            endpoints=[{"addresses": ["127.0.0.1"], "zone": zone, "conditions": conditions}],
        )

    def route(self, name, *rules, parent="", **fields):
        spec = {"parentRefs": [{"group": "", "kind": "Service", "name": parent or name}], "rules": rules}
        self.put("httproutes", name, {"generation": 1}, spec=spec, **fields)

    def to(self, **weights):
        return {"backendRefs": [{"name": name, "port": self.port, "weight": weight} for name, weight in weights.items()]}

    def conditions(self, route):
        def written():
            parents = self.objects["httproutes"]["shop", route].get("status", {}).get("parents", ())
            return [one for one in parents if one["controllerName"] == "pilotfish.io/mesh"]

        return {one["type"]: one for one in wait_until(written, "the status")[0]["conditions"]}


def run_injector(folder, cluster):
    api = {"server": cluster.url, "token_file": "/dev/null", "config_map": "pilotfish/injector"}
    return InjectorProcess(folder, api=api, discovery={"listen": "127.0.0.1:0", "url": "http://127.0.0.1:15445"})


def stream(injector):
    return connect(f"ws://{injector.event('ready')['discovery']}{PATH}?namespace=shop", proxy=None, max_queue=None, open_timeout=60)


class Caller(AgentProcess):
    def __init__(self, cluster, injector, **options):
        server = f"http://{injector.event('ready')['discovery']}"
        discovery = {"server": server, "namespace": "shop", "node": "node", "timeout": "60s", "fallback_after": "60s", **options}
        egress = {"unmatched": "pass", "passthrough": {"timeouts": {"connect": "33s"}}}
        super().__init__({"egress": egress, "why": {"header": True}, "discovery": discovery})
        self._port, self._injector, self._known = cluster.port, injector, set()

    def start(self):
        super().start()
        wait_until(lambda: self.event("discovery connected"), "the discovery stream")
        self._client = httpx.Client(proxy=self.url, timeout=60, verify=False)
        return self

    def __exit__(self, *error):
        self._client.close()
        super().__exit__(*error)

    def request(self, service, path="/", method="GET", **options):
        if service not in self._known:  # a name that the injector does not know yet would go to DNS
            with stream(self._injector) as socket:
                socket.send(json.dumps({"host": service, "port": self._port}))
                while not json.loads(socket.recv(60)).get("service"):
                    pass
            self._known.add(service)
        return self._client.request(method, f"http://{service}:{self._port}{path}", **options)

    def reaches(self, service, *pods, **options):
        def seen():
            return {self.request(service, **options).json()["pod"] for _ in range(12)}

        wait_until(lambda: seen() == set(pods), f"{service} to reach {pods}")

    def setting(self, service, name):
        return self.request(service, headers={"X-Pilotfish-Why": "1"}).json()["settings"][name]["value"]
