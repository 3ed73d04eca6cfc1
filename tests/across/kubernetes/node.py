"""Stands in for the scheduler, kubelet, kube-proxy, volume provisioner, load balancers and cluster DNS.

Containers are processes with their own network and mount namespaces. No image is pulled: `pilotfish` and `python` run this checkout,
except that the image tag `previous` runs the last release, and `Node.images` can give an image a command, user, environment and files.
Cgroups, egress policies, liveness probes and read-only root file systems are not enforced.
"""

import base64
import contextlib
import itertools
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import httpx

from tests.across.kubernetes.control_plane import PREVIOUS_RELEASE
from tests.across.kubernetes.network_policies import filter_rules
from tests.harness.agent import ROOT
from tests.harness.kubernetes.pod import privileges
from tests.harness.net.namespace import run
from tests.harness.wait import wait_until

POLL_S = 0.4
PROBER = httpx.Client(
    headers={"User-Agent": "kube-probe/1.34"}, verify=False, trust_env=False, timeout=10, limits=httpx.Limits(max_keepalive_connections=0)
)


class Deleted(Exception):
    pass


class RunningPod(threading.Thread):
    def __init__(self, cluster, pod, number, images):
        super().__init__(daemon=True)
        self._images = images
        self.cluster, self.metadata, self.spec = cluster, pod["metadata"], pod["spec"]
        self.ip = f"{cluster.pod_prefix}.{number // 256}.{number % 256}"
        self.ready = False
        self.deleted = threading.Event()
        self.folder = cluster.folder / "pods" / f"{self.metadata['namespace']}.{self.metadata['name']}.{number}"
        self._link = f"pod{cluster.number}-{number}"
        self._namespace = f"/api/v1/namespaces/{self.metadata['namespace']}"
        self._path = f"{self._namespace}/pods/{self.metadata['name']}"
        self._containers = {one["name"]: one for one in (*self.spec.get("initContainers", ()), *self.spec["containers"])}
        self._running = {}
        self._processes = []

    def run(self):
        try:
            with contextlib.suppress(Deleted):
                self._start()
                self._supervise()
            self._terminate()
            self.cluster.api.delete(f"{self._path}?gracePeriodSeconds=0")
        except Exception:
            if not self.deleted.is_set():
                traceback.print_exc()
        finally:
            self.kill()

    def kill(self):
        self.deleted.set()
        for process in self._processes:
            if process.poll() is None:
                with contextlib.suppress(ProcessLookupError):  # the node and the pod's thread both call this method
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def crash(self, container):
        """Kill a container, which then restarts."""
        os.killpg(self._running[container].pid, signal.SIGKILL)

    def log(self, container):
        return (self.folder / f"{container}.log").read_text()

    def execute(self, container, command, **options):
        """Like `kubectl exec`. Returns the process."""
        spec = self._containers[container]
        mounts = [(self.folder / name, f"/{name}") for name in ("etc", "run", "var/lib")]
        mounts += [(self._mount_source(mount), mount["mountPath"]) for mount in spec.get("volumeMounts", ())]
        assert all(re.match("/(etc|run|var/run|var/lib)(/|$)", target) for _, target in mounts), "would create a folder on the host"
        script = "".join(f"mount -n --bind -o X-mount.mkdir {shlex.join([str(source), target])}\n" for source, target in mounts)
        environ, workdir, pod = self._environment(spec), ROOT, self.spec
        if image := self._images.get(spec["image"]):
            environ, workdir = image.environ | environ, image.workdir
            pod = {"securityContext": {"runAsUser": image.user, "runAsGroup": image.group, **self.spec["securityContext"]}}
        previous = [str(PREVIOUS_RELEASE / ".venv/bin" / name) for name in ("python", "pilotfish")]  # a moved script's #! line is stale
        pilotfish = previous if spec["image"].endswith(":previous") else [sys.executable, "-m", "agent"]
        program = {"pilotfish": pilotfish, "python": [sys.executable]}.get(command[0], command[:1])
        words = [*self._enter, "unshare", "--mount", "--propagation=private", "sh", "-ec", script + 'exec "$@"', "sh"]
        words += [*privileges(pod, spec), *program, *(_expand(word, environ) for word in command[1:])]
        with (self.folder / f"{container}.log").open("a") as log:
            return self._spawn(words, **{"env": environ, "cwd": workdir, "text": True, "stdout": log, "stderr": log, **options})

    def _mount_source(self, mount):
        return _shared_folder(self.folder / "volumes" / mount["name"] / mount.get("subPath", ""))

    def _spawn(self, words, **options):
        process = subprocess.Popen(words, start_new_session=True, **options)
        self._processes.append(process)
        return process

    def _until(self, condition):
        while not self.deleted.is_set():
            if value := condition():
                return value
            self.deleted.wait(POLL_S)
        raise Deleted

    def _start(self):
        self.cluster.api.post(f"{self._path}/binding", json={"metadata": {"name": self.metadata["name"]}, "target": {"name": "node"}})
        self._make_files()
        self._make_network()
        self._report("Pending")
        for name, container in self._containers.items():
            self._start_container(name)
            if container in self.spec["containers"] or container.get("restartPolicy") == "Always":
                self._until(lambda container=container: self._probe(container, "startupProbe"))
            else:
                assert self._running.pop(name).wait() == 0, self.log(name)
        self._report("Running")

    def _start_container(self, name):
        container = self._containers[name]
        command = container.get("command") or self._images[container["image"]].command
        self._running[name] = self.execute(name, [*command, *container.get("args", ())])

    def _supervise(self):
        while not self.deleted.wait(2 if self.ready else POLL_S):
            if self.spec["restartPolicy"] != "Always" and all(self._running[one["name"]].poll() == 0 for one in self.spec["containers"]):
                self.ready = False
                self._report("Succeeded")
                self.deleted.wait()
            elif self.ready != all(self._probe(self._containers[name], "readinessProbe") for name in self._running):
                self.ready = not self.ready
                self._report("Running")

    def _terminate(self):
        """Run all preStop hooks at once. Sidecars get SIGTERM after the other containers have exited."""
        main = [self._running[one["name"]] for one in self.spec["containers"] if one["name"] in self._running]
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]

        def stop(name, process):
            hook = self._containers[name].get("lifecycle", {}).get("preStop", {}) if process.poll() is None else {}
            time.sleep(hook.get("sleep", {}).get("seconds", 0))
            before = [self.execute(name, hook["exec"]["command"])] if "exec" in hook else []
            with contextlib.suppress(subprocess.TimeoutExpired):
                for other in before if process in main else before + main:
                    other.wait(deadline - time.monotonic())
                process.terminate()
                process.wait(deadline - time.monotonic())

        with ThreadPoolExecutor() as pool:
            list(pool.map(stop, self._running, self._running.values()))

    def _probe(self, container, kind):
        if self._running[container["name"]].poll() is not None:
            if self._running[container["name"]].returncode and not self.deleted.wait(5):
                self._start_container(container["name"])
            return kind == "startupProbe" and kind not in container
        probe = container.get(kind, {})
        target = probe.get("httpGet") or probe.get("tcpSocket")
        if target is None:
            return True
        port = {one.get("name"): one["containerPort"] for one in container.get("ports", ())}.get(target["port"], target["port"])
        try:
            if "httpGet" in probe:
                return PROBER.get(f"{target['scheme']}://{self.ip}:{port}{target['path']}").status_code < 400
            socket.create_connection((self.ip, port), 10).close()
            return True
        except OSError, httpx.TransportError:
            return False

    def _report(self, phase):
        ready = {"type": "Ready", "status": str(self.ready), "lastTransitionTime": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")}
        status = {"phase": phase, "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": [ready]}
        self.cluster.patch(f"{self._path}/status", {"status": status})

    def _make_network(self):
        pause = self._spawn(["unshare", "--net", "sleep", "infinity"])
        wait_until(lambda: os.readlink(f"/proc/{pause.pid}/ns/net") != os.readlink("/proc/thread-self/ns/net"), "the pod's network")
        self._enter = ["nsenter", "--target", str(pause.pid), "--net"]
        link, node_ip = self._link, self.cluster.node_ip
        outside = f"link add {link} type veth peer name eth0 netns {pause.pid}\nlink set {link} up\nroute add {self.ip} dev {link}\n"
        inside = f"link set lo up\nlink set eth0 up\naddress add {self.ip}/32 dev eth0\nroute add default via {node_ip} dev eth0 onlink\n"
        run("ip", "-batch", "-", stdin=outside)
        run(*self._enter, "ip", "-batch", "-", stdin=inside)

    def _make_files(self):
        for name in ("etc", "run", "var/lib", "volumes"):
            (self.folder / name).mkdir(parents=True)
        for name in ("passwd", "group", "ld.so.cache", "protocols"):
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(f"/etc/{name}", self.folder / "etc")
        search = f"{self.metadata['namespace']}.svc.cluster.local svc.cluster.local cluster.local"
        (self.folder / "etc/resolv.conf").write_text(f"search {search}\nnameserver {self.cluster.node_ip}\noptions ndots:5\n")
        (self.folder / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.ip} {self.metadata['name']} {socket.gethostname()}\n")
        for volume in self.spec.get("volumes", ()):
            folder = self.folder / "volumes" / volume["name"]
            if claim := volume.get("persistentVolumeClaim"):
                path = f"{self._namespace}/persistentvolumeclaims/{claim['claimName']}"
                uid = self._until(lambda path=path: self.cluster.get(path))["metadata"]["uid"]
                folder.symlink_to(_shared_folder(self.cluster.folder / "claims" / uid))
            _shared_folder(folder)
            self.write_volume(volume)

    def write_volume(self, volume):
        for source in volume["projected"]["sources"] if "projected" in volume else [volume]:
            for name, data in self._files(source).items():
                (self.folder / "volumes" / volume["name"] / name).write_bytes(data)

    def _files(self, source):
        if token := source.get("serviceAccountToken"):
            bound = {"apiVersion": "v1", "kind": "Pod", "name": self.metadata["name"], "uid": self.metadata["uid"]}
            request = {"spec": {"audiences": [token["audience"]] if "audience" in token else [], "boundObjectRef": bound}}
            response = self.cluster.api.post(f"{self._namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token", json=request)
            return {token["path"]: response.raise_for_status().json()["status"]["token"].encode()}
        for kind, decode in (("configMap", str.encode), ("secret", base64.b64decode)):
            if reference := source.get(kind):
                path = f"{self._namespace}/{kind.lower()}s/{reference.get('name') or reference['secretName']}"
                found = self.cluster.get(path) if reference.get("optional") else self._until(lambda path=path: self.cluster.get(path))
                data = (found or {}).get("data", {})
                paths = {item["key"]: item["path"] for item in reference.get("items", ())} or {name: name for name in data}
                return {path: decode(data[name]) for name, path in paths.items()}
        return {item["path"]: self._field(item).encode() for item in source.get("downwardAPI", {}).get("items", ())}

    def _field(self, reference):
        if secret := reference.get("secretKeyRef"):
            return self._files({"secret": secret})[secret["key"]].decode()
        path, _, key = reference["fieldRef"]["fieldPath"].partition("[")
        section, name = path.split(".")
        value = {"metadata": self.metadata, "spec": {**self.spec, "nodeName": "node"}, "status": {"podIP": self.ip}}[section][name]
        return value.get(key[1:-2], "") if key else value

    def _environment(self, container):
        environ = {"PATH": os.environ["PATH"], "PYTHONDONTWRITEBYTECODE": "1", "PYTHONUNBUFFERED": "1"}
        environ |= {"KUBERNETES_SERVICE_HOST": self.cluster.api_cluster_ip, "KUBERNETES_SERVICE_PORT": "443"}
        if not container["image"].endswith(":previous"):
            environ["PYTHONPATH"] = str(ROOT / "sdk")  # the installed SDK may be older than the checkout
        for one in container.get("env", ()):
            environ[one["name"]] = self._field(one["valueFrom"]) if "valueFrom" in one else _expand(one.get("value", ""), environ)
        return environ


def _shared_folder(path):
    path.mkdir(parents=True, exist_ok=True)
    path.chmod(0o777)
    return path


def _expand(text, environ):
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: environ.get(match[1], match[0]) if match[1] else "$", text)


class Node:
    """A context manager that runs every pod of the cluster."""

    def __init__(self, cluster):
        self._cluster = cluster
        self.images = {}
        self._pods = {}
        self._numbers = itertools.count(1)
        self._names = {}
        self._rules = ""
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=target, daemon=True) for target in (self._sync, self._serve_dns)]

    def __enter__(self):
        with open("/proc/sys/net/ipv4/ip_forward", "w") as setting:  # of this network namespace only
            setting.write("1")
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *error):
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        for pod in self._pods.values():
            pod.kill()
        for pod in self._pods.values():
            pod.join()

    def pods(self, namespace, prefix):
        """The pods with this name prefix that have not ended."""
        alive = [pod for pod in list(self._pods.values()) if pod.is_alive() and pod.metadata["namespace"] == namespace]
        return [pod for pod in alive if pod.metadata["name"].startswith(prefix)]

    def refresh(self, namespace, prefix, volume):
        """Update a ConfigMap or Secret volume of these pods, as the kubelet does within a minute."""
        for pod in self.pods(namespace, prefix):
            pod.write_volume(next(one for one in pod.spec["volumes"] if one["name"] == volume))

    def _list(self, path):
        return self._cluster.get(f"{path}?resourceVersion=0")["items"]

    def _sync(self):
        while not self._stopped.wait(POLL_S):
            with contextlib.suppress(httpx.HTTPError):
                self._sync_pods()
                self._sync_services()

    def _sync_pods(self):
        live = {pod["metadata"]["uid"]: pod for pod in self._list("/api/v1/pods") if "deletionTimestamp" not in pod["metadata"]}
        for uid in live.keys() - self._pods.keys():
            self._pods[uid] = RunningPod(self._cluster, live[uid], next(self._numbers), self.images)
            self._pods[uid].start()
        for uid in self._pods.keys() - live.keys():
            self._pods[uid].deleted.set()

    def _sync_services(self):
        slices = self._list("/apis/discovery.k8s.io/v1/endpointslices")
        names, rules = {}, []
        for service in self._list("/api/v1/services"):
            name, namespace, ip = service["metadata"]["name"], service["metadata"]["namespace"], service["spec"]["clusterIP"]
            if service["spec"]["type"] == "LoadBalancer" and not service["status"]["loadBalancer"]:
                status = {"loadBalancer": {"ingress": [{"ip": ip}]}}  # the other cluster can reach cluster IPs too
                self._cluster.patch(f"/api/v1/namespaces/{namespace}/services/{name}/status", {"status": status})
            ready = [
                (endpoint["addresses"][0], endpoint.get("hostname"), {port["name"]: port["port"] for port in item["ports"] or ()})
                for item in slices
                if (item["metadata"]["namespace"], item["metadata"]["labels"]["kubernetes.io/service-name"]) == (namespace, name)
                for endpoint in item["endpoints"] or ()
                if endpoint["conditions"]["ready"]
            ]
            domain = f"{name}.{namespace}.svc.cluster.local."
            names[domain] = [address for address, _, _ in ready] if ip == "None" else [ip]
            names |= {f"{hostname}.{domain}": [address] for address, hostname, _ in ready if hostname}
            for port in service["spec"]["ports"] if ip != "None" else ():
                targets = [f"{address}:{number}" for address, _, ports in ready if (number := ports.get(port.get("name", "")))]
                for index, target in enumerate(targets):
                    rules.append(f"ip daddr {ip} tcp dport {port['port']} numgen random mod {len(targets) - index} 0 dnat to {target}")
        self._names = names
        table = f"table ip cluster{self._cluster.number}"
        namespaces = {one["metadata"]["name"]: one["metadata"]["labels"] for one in self._list("/api/v1/namespaces")}
        pods = [pod for pod in self._pods.values() if pod.is_alive()]
        filters = filter_rules(self._list("/apis/networking.k8s.io/v1/networkpolicies"), pods, namespaces)
        script = f"{table}\ndelete {table}\n{table} {{\nchain prerouting {{\n"
        script += "\n".join(["type nat hook prerouting priority -100", *rules, "}\nchain policies {\n"])
        script += "\n".join(["type filter hook forward priority 0", *filters, "}\n}\n"])
        if script != self._rules:
            run("nft", "-f", "-", stdin=script)
            self._rules = script

    def _serve_dns(self):
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind((self._cluster.node_ip, 53))
            server.settimeout(POLL_S)
            while not self._stopped.is_set():
                with contextlib.suppress(OSError):
                    packet, client = server.recvfrom(4096)
                    response = dns.message.make_response(dns.message.from_wire(packet), recursion_available=True)
                    question = response.question[0]
                    addresses = self._names.get(str(question.name).lower())
                    if not addresses:
                        response.set_rcode(dns.rcode.NXDOMAIN)
                    elif question.rdtype == dns.rdatatype.A:
                        response.answer.append(dns.rrset.from_text_list(question.name, 1, "IN", "A", addresses))
                    server.sendto(response.to_wire(), client)
