"""The node plugin's daemon, its CNI plugin and the waiting init container, in real network namespaces."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from agent.fleet.injector.constants import REDIRECT_RULES
from agent.fleet.injector.node.daemon import NotRedirected, add_rules
from agent.fleet.injector.node.gate import is_redirected
from agent.fleet.injector.refusal_rules import REFUSAL_TABLE
from tests.harness.agent import ROOT
from tests.harness.net.namespace import own_network
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="rules need root")

COMMAND = (sys.executable, "-m", "agent")
RULES = {"agent_user": 15001, "outbound_ports": ["1-65535"], "all_inbound": True}
RESULT = {"cniVersion": "1.0.0", "ips": [{"address": "10.0.0.2/24"}], "dns": {"domain": 'a"},'}}


@contextmanager
def running(*arguments):
    with subprocess.Popen([*COMMAND, *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def daemon(folder):
    """Runs in a network of its own, which stands for the node's."""
    require_program("nft")
    (folder / "netns").mkdir(exist_ok=True)
    with own_network(), running("node-plugin", "--netns-dir", folder / "netns", "--socket", folder / "socket") as process:
        yield process


def own_namespace():
    return f"/proc/{os.getpid()}/task/{os.readlink('/proc/thread-self').rpartition('/')[2]}/ns/net"


def call_plugin(folder, annotations):
    config = {"name": "prevResult", "runtimeConfig": {"io.kubernetes.cri.pod-annotations": annotations}, "prevResult": RESULT}
    environ = {"CNI_COMMAND": "ADD", "CNI_NETNS": own_namespace()}
    done = subprocess.run([folder / "cni"], input=json.dumps(config), env=environ, capture_output=True, text=True, timeout=60, check=True)
    assert json.loads(done.stdout) == RESULT


def test_the_cni_plugin_redirects_annotated_pods_and_fails_none(tmp_path):
    socket_path = f'-DDAEMON_SOCKET="{tmp_path / "socket"}"'
    subprocess.run([require_program("cc"), socket_path, "-o", tmp_path / "cni", ROOT / "docker" / "cni_plugin.c"], check=True)
    annotations = {"note": f'"{REDIRECT_RULES}": {{', REDIRECT_RULES: json.dumps(RULES)}
    with own_network():
        call_plugin(tmp_path, annotations)
        assert not is_redirected()
    with daemon(tmp_path), own_network():
        wait_until((tmp_path / "socket").exists, "the daemon's socket")
        call_plugin(tmp_path, {})
        assert not is_redirected()
        wait_until(lambda: call_plugin(tmp_path, annotations) or is_redirected(), "the rules")


def test_a_pod_waits_for_a_late_daemon(tmp_path):
    with own_network(), running("pod", "await-redirect", json.dumps(RULES)) as gate:
        assert "waiting for the node plugin" in gate.stdout.readline()
        (tmp_path / "netns").mkdir()
        (tmp_path / "netns" / "half-created").touch()
        (tmp_path / "netns" / "pod").symlink_to(f"/proc/{gate.pid}/ns/net")
        assert gate.poll() is None
        with daemon(tmp_path):
            assert gate.wait(60) == 0
        assert is_redirected()


def test_a_pod_can_change_neither_its_rules_nor_the_nodes():
    require_program("nft")
    with own_network(), open(own_namespace(), "rb") as pod:
        with pytest.raises(NotRedirected, match="node's network"):
            add_rules(pod.fileno(), json.dumps(RULES))
        with own_network():
            for invalid in ({"outbound_ports": ["80 } accept"]}, {"exclude_outbound_networks": ["fe80::1%a"]}, {"families": ["arp"]}):
                with pytest.raises(NotRedirected, match=next(iter(invalid))):
                    add_rules(pod.fileno(), json.dumps(RULES | invalid))
            add_rules(pod.fileno(), json.dumps(RULES))
            with pytest.raises(NotRedirected, match="exists"):
                add_rules(pod.fileno(), json.dumps(RULES | {"all_inbound": False}))


def test_a_pod_also_gets_the_rules_that_refuse_connections():
    with own_network(), open(own_namespace(), "rb") as pod:
        with own_network():
            add_rules(pod.fileno(), json.dumps(RULES))
        assert (
            REFUSAL_TABLE in subprocess.run([require_program("nft"), "list", "tables"], capture_output=True, text=True, check=True).stdout
        )
