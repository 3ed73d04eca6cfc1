"""The first commands that a user runs: `agent`, `check FILE`, `purge` and `kv`."""

import os
import urllib.request
from pathlib import Path

import pytest

from agent.cli.main import build_parser, main
from tests.harness.access import STATE
from tests.harness.agent import ROOT, AgentProcess, build_directory
from tests.harness.net.addresses import closed_address
from tests.harness.proxy.upstream import Upstream, response


@pytest.fixture(scope="module")
def agent():
    with Upstream(response("hello", headers=[("Cache-Control", "max-age=600"), ("Cache-Tag", "greeting")])) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        with AgentProcess({**STATE, "services": services, "objects": {"namespaces": {"users": {}}}}) as process:
            yield process


@pytest.mark.parametrize("option", [[], ["-c"], ["--config"]])
def test_check_takes_the_file_in_any_form(option, capsys):
    assert main(["check", *option, str(ROOT / "config/minimal.yaml")]) == 0
    assert "good; 1 service" in capsys.readouterr().out


@pytest.mark.parametrize("command", ["agent", "coordinator", "injector"])
def test_help_shows_no_default_for_the_file(command):
    (line,) = [line for line in build_parser(command).format_help().splitlines() if "the same as --config" in line]
    assert "default" not in line


@pytest.mark.parametrize("command", [["purge", "--all"], ["status", "--once"]])
def test_a_command_without_an_agent_names_the_likely_cause(command, capsys):
    assert main([*command, "--admin", closed_address()]) == 1
    assert "Is an agent running at that address?" in capsys.readouterr().err


def test_the_agent_logs_which_folder_holds_its_documents(tmp_path):
    folder = tmp_path / "documents"
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": os.path.relpath(folder, build_directory())}}
    for exists in (False, True):
        with AgentProcess(config) as process:
            event = process.event("documents_folder")
        assert Path(event["path"]).is_absolute()
        assert (Path(event["path"]).resolve(), event["exists"]) == (folder.resolve(), exists)


def test_purge_removes_what_it_selects(agent, capsys):
    def purge(*words):
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{agent.url}/a").read()
        code = main(["purge", *words, "--admin", "{}:{}".format(*agent.admin)])
        output = capsys.readouterr()
        return code, output.out + output.err

    for selector in ([f"{agent.url}/a"], ["--tag", "greeting"], ["--service", "web", "--local"], ["--all"]):
        assert purge(*selector) == (0, "1 response(s) purged on this agent\n")
    assert purge("--tag", "other") == (
        0,
        "0 response(s) purged on this agent\npilotfish purge: warning: no cached response on this agent matched\n",
    )
    code, text = purge("--service", "wbe")
    assert code == 1 and "no service 'wbe'; it has: web" in text
    code, text = purge("no-url")
    assert code == 1 and "expected http://host/path" in text


def test_an_unknown_zone_is_an_error(agent, capsys):
    assert main(["cluster", "members", "--zone", "moon", "--admin", "{}:{}".format(*agent.admin)]) == 1
    assert "no member is in zone 'moon'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("objects purge usres --all", "namespace 'usres'; nearest: users"),
        ("objects put uzers 1 x", "has not seen the namespace 'uzers'; nearest: users"),
        ("objects delete userss 1", "has not seen the namespace 'userss'; nearest: users"),
        ("objects delete users 2", "found no object '2'"),
        ("objects purge users --tag none", "has the tag 'none'"),
        ("kv list none/", "no key starts with 'none/'"),
    ],
)
def test_a_name_that_may_be_legitimate_only_warns(agent, capsys, words, warning):
    api = ["--api", agent.addresses["api"][0]]
    assert main(["objects", "put", "users", "1", "x", *api]) == main(["objects", "delete", "users", "1", *api]) == 0
    assert capsys.readouterr().err == ""
    assert main([*words.split(), *api]) == 0
    assert warning in capsys.readouterr().err


@pytest.mark.parametrize("words", ["cluster remove", "cluster ping", "consensus transfer", "consensus add", "consensus remove"])
def test_an_unknown_agent_is_an_error(agent, capsys, words):
    assert main([*words.split(), "nobody", "--admin", "{}:{}".format(*agent.admin)]) == 1
    assert "nobody" in capsys.readouterr().err


def test_kv_sets_reads_lists_and_deletes(agent, capsysbinary, tmp_path):
    def kv(*words):
        return main(["kv", *words, "--api", agent.addresses["api"][0]]), capsysbinary.readouterr().out

    (tmp_path / "value").write_bytes(b"\xff\x00")
    assert kv("put", "game/map", f"@{tmp_path / 'value'}")[0] == kv("put", "other", "text", "--ttl", "1h")[0] == 0
    assert kv("put", "game/map", "again", "--if-absent")[0] == 1
    assert kv("get", "game/map") == (0, b"\xff\x00")
    assert kv("list", "game/") == (0, b"game/map\n")
    assert [kv(command, "game/map")[0] for command in ("delete", "delete", "get")] == [0, 1, 1]
