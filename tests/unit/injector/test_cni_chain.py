"""The node plugin's edits of a node's CNI configuration."""

import json

import pytest

from agent.injector.node.chain import ENTRY, PLUGIN, CannotChain, install, uninstall

NETWORK = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "mtu": 1400}]}


@pytest.fixture
def node(tmp_path):
    """The arguments of `install`."""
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
        assert [install(*node), install(*node)] == [True, False]
        assert json.loads(used.read_text())["plugins"] == [*NETWORK["plugins"], ENTRY]
    assert json.loads(unused.read_text()) == NETWORK
    used = used.rename(conf_dir / "10-pods.conflist.bak")  # another plugin may set it aside, and restore it later
    uninstall(conf_dir)
    assert json.loads(used.read_text()) == NETWORK
    assert (bin_dir / PLUGIN).read_text() == "code"


@pytest.mark.parametrize("text", ["", '{"plugins": [', '{"type": "bridge"}', '{"plugins": []}', '{"plugins": [{"type": "elsewhere"}]}'])
def test_a_configuration_that_cannot_be_extended_safely_is_left_alone(node, text):
    path = node[2] / "10-pods.conflist"
    path.write_text(text)
    with pytest.raises(CannotChain):
        install(*node)
    uninstall(node[2])
    assert path.read_text() == text
