"""A real etcd, API server and controller manager, in the calling thread's network namespace."""

import contextlib
import json
import os
import ssl
import subprocess

import httpx

from tests.harness.agent import ROOT
from tests.harness.wait import wait_until

NODE_IPS = ("10.77.0.1", "10.77.0.2")
PROGRAMS = ROOT / ".cache" / "kubernetes" / "bin"
PREVIOUS_RELEASE = ROOT / ".cache" / "release-1c2a4d6c"
WAIT_S = 180


class ControlPlane(contextlib.ExitStack):
    """Keeps its certificates, data and logs in `folder`. Clusters 0 and 1 can share a network, like two peered ones."""

    def __init__(self, folder, number=0):
        super().__init__()
        self.number = number
        self.node_ip = NODE_IPS[number]
        self.pod_prefix, self.service_prefix = f"10.{78 + number}", f"10.{96 + number}"
        self.api_cluster_ip = f"{self.service_prefix}.0.1"
        self.folder = folder
        self._environ = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "HOME": str(folder), "KUBECONFIG": str(folder / "admin.conf")}

    def start(self):
        self._make_credentials()
        etcd = f"http://127.0.0.{self.number + 1}"
        self._spawn(
            f"""etcd --data-dir=etcd --unsafe-no-fsync --listen-peer-urls={etcd}:2380 --listen-client-urls={etcd}:2379
            --advertise-client-urls={etcd}:2379"""
        )
        self._spawn(  # Service addresses work only in pods, so aggregator routing sends webhook calls to an endpoint
            f"""kube-apiserver --etcd-servers={etcd}:2379 --advertise-address={self.node_ip} --bind-address={self.node_ip}
            --tls-cert-file=api.crt --tls-private-key-file=api.key --client-ca-file=ca.crt --authorization-mode=RBAC
            --service-cluster-ip-range={self.service_prefix}.0.0/16 --service-account-issuer=https://kubernetes.default.svc
            --service-account-key-file=sa.key --service-account-signing-key-file=sa.key --enable-aggregator-routing
            --feature-gates=TranslateStreamCloseWebsocketRequests=false"""  # exec reaches the node as a WebSocket instead of SPDY
        )
        context = ssl.create_default_context(cafile=self.folder / "ca.crt")
        context.load_cert_chain(self.folder / "admin.crt", self.folder / "admin.key")
        self.api = self.enter_context(httpx.Client(base_url=f"https://{self.node_ip}:6443", verify=context, trust_env=False, timeout=60))
        self.wait(self._is_ready, "the API server")
        self._spawn(  # the node sends no heartbeats, so its lifecycle controller would evict every pod
            """kube-controller-manager --kubeconfig=admin.conf --leader-elect=false --secure-port=0 --use-service-account-credentials
            --service-account-private-key-file=sa.key --root-ca-file=ca.crt --flex-volume-plugin-dir=flex
            --controllers=*,-node-lifecycle-controller"""
        )
        self.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node", "labels": {"topology.kubernetes.io/zone": "a"}}})
        self.wait(lambda: self.get("/api/v1/namespaces/default/serviceaccounts/default"), "the controller manager")

    def _is_ready(self):
        with contextlib.suppress(httpx.TransportError):
            return self.api.get("/readyz").is_success

    def _make_credentials(self):
        def certificate(name, subject, options):
            new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
            self.run(*f"{new} -keyout {name}.key -out {name}.crt -subj {subject} {options}".split())

        certificate("ca", "/CN=ca", "-addext keyUsage=keyCertSign")
        leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
        certificate("api", "/CN=api", f"{leaf} -addext subjectAltName=IP:{self.node_ip},IP:{self.api_cluster_ip}")
        certificate("admin", "/O=system:masters/CN=admin", leaf)
        self.run("openssl", "genrsa", "-out", "sa.key", "2048")
        self.kubectl(f"config set-cluster test --server https://{self.node_ip}:6443 --certificate-authority ca.crt")
        self.kubectl("config set-credentials admin --client-certificate admin.crt --client-key admin.key")
        self.kubectl("config set-context test --cluster test --user admin")
        self.kubectl("config use-context test")

    def _spawn(self, command):
        words = command.split()
        with (self.folder / f"{words[0]}.log").open("w") as log:
            process = subprocess.Popen(words, cwd=self.folder, env=self._environ, stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)

    def run(self, *words, stdin=None):
        done = subprocess.run(words, input=stdin, cwd=self.folder, env=self._environ, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{words}: {done.stderr}\nLogs: {self.folder}"
        return done.stdout

    def kubectl(self, arguments, stdin=None):
        return self.run("kubectl", *arguments.split(), stdin=stdin)

    def helm(self, arguments):
        """CHART stands for the chart's folder."""
        words = [ROOT / "charts" / "pilotfish" if word == "CHART" else word for word in arguments.split()]
        return self.run("helm", *words, "--namespace", "pilotfish")

    def apply(self, *objects, namespace="default"):
        self.kubectl(f"-n {namespace} apply --validate=false -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def get(self, path):
        """None if the object does not exist."""
        response = self.api.get(path)
        return None if response.status_code == 404 else response.raise_for_status().json()

    def patch(self, path, changes):
        self.api.patch(path, json=changes, headers={"Content-Type": "application/merge-patch+json"}).raise_for_status()

    def namespace(self, name):
        """Create a namespace whose pods get sidecars."""
        self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"pilotfish.io/inject": "enabled"}}})
        self.wait(lambda: self.get(f"/api/v1/namespaces/{name}/serviceaccounts/default"), "the default ServiceAccount")

    def rolled_out(self, namespace, *names):
        for name in names:
            self.kubectl(f"-n {namespace} rollout status deployment/{name} --timeout={WAIT_S}s")

    def wait(self, condition, what):
        return wait_until(condition, f"{what} (logs: {self.folder})", WAIT_S, interval_s=0.25)
