"""The node plugin's edits of a node's CNI configuration."""

import json
import subprocess

import pytest

from agent.fleet.injector.node.chainer import ENTRY, FIRST_CALL_S, PLUGIN, CannotChain, Chainer, add_to_chain, remove_from_chain
from agent.runtime.log import Logger

NETWORK = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "mtu": 1400}]}


@pytest.fixture
def node(tmp_path):
    """The arguments of `add_to_chain`."""
    for name in ("bin", "conf"):
        (tmp_path / name).mkdir()
    (tmp_path / "bin" / "bridge").touch()
    (tmp_path / "program").write_text("code")
    return tmp_path / "program", tmp_path / "bin", tmp_path / "conf"


def test_the_first_list_gets_one_entry_until_uninstalled(node):
    _, bin_dir, conf_dir = node
    used, unused = conf_dir / "10-pods.conflist", conf_dir / "20-other.conflist"
    unused.write_text(json.dumps(NETWORK))
    for _ in range(2):  # the network plugin rewrites its file
        used.write_text(json.dumps(NETWORK))
        assert [add_to_chain(*node), add_to_chain(*node)] == [True, False]
        assert json.loads(used.read_text())["plugins"] == [*NETWORK["plugins"], ENTRY]
    assert json.loads(unused.read_text()) == NETWORK
    used = used.rename(conf_dir / "10-pods.conflist.bak")  # another plugin may set it aside, and restore it later
    remove_from_chain(conf_dir)
    assert json.loads(used.read_text()) == NETWORK
    assert (bin_dir / PLUGIN).read_text() == "code"


@pytest.mark.parametrize("text", ["", '{"plugins": [', '{"type": "bridge"}', '{"plugins": []}', '{"plugins": [{"type": "elsewhere"}]}'])
def test_a_configuration_that_cannot_be_extended_safely_is_left_alone(node, text):
    path = node[2] / "10-pods.conflist"
    path.write_text(text)
    with pytest.raises(CannotChain):
        add_to_chain(*node)
    remove_from_chain(node[2])
    assert path.read_text() == text


def test_on_k3s_only_the_folder_that_the_runtime_searches_is_accepted(node):
    _, bin_dir, conf_dir = node
    (conf_dir / "10-pods.conflist").write_text(json.dumps(NETWORK))
    (bin_dir / "bridge").rename(bin_dir / "cni")
    (bin_dir / "bridge").symlink_to("cni")
    with pytest.raises(CannotChain, match="data/cni"):
        add_to_chain(*node)
    (bin_dir / "bridge").unlink()
    (bin_dir / "bridge").symlink_to(bin_dir.parent / "not-mounted" / "cni")
    assert add_to_chain(*node)


@pytest.mark.parametrize("runtime_finds_it", [True, False])
def test_the_entry_stays_only_if_the_runtime_runs_the_plugin(node, tmp_path, runtime_finds_it):
    program, bin_dir, conf_dir = node
    program.write_text("#!/bin/sh\n")
    config, namespaces = conf_dir / "10-pods.conflist", tmp_path / "netns"
    config.write_text(json.dumps(NETWORK))
    namespaces.mkdir()
    chainer = Chainer(*node, namespaces, Logger())
    for now in (0, 1, 100):
        chainer.step(now)
    assert PLUGIN in config.read_text()
    (namespaces / "cni-1").touch()
    chainer.step(101)
    if runtime_finds_it:
        subprocess.run([bin_dir / PLUGIN], check=True)
    for now in (102, 101 + FIRST_CALL_S, 200):
        chainer.step(now)
    assert (PLUGIN in config.read_text()) == runtime_finds_it
    chainer.close()
    assert json.loads(config.read_text()) == NETWORK
