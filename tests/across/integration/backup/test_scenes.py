"""A restore brings scenes back, without what was erased since."""

import time

import pytest
import yaml

from agent.backup import erasures
from agent.documents.erasure.records import OVERDUE_S
from agent.roleplay.scenes.subjects import CHECKPOINT
from pilotfish import SidecarError
from tests.across.compat.builds import group_configs
from tests.across.integration.backup.test_privacy import backup
from tests.harness.access import sdk
from tests.harness.agent import AgentProcess
from tests.harness.wait import BOUND_S, wait_until

SCENES = ("ambush", "ann/solo")


def post(sidecar, text):
    for name in SCENES:
        sidecar.scene(name).post("ann", text)


def texts(sidecar):
    return [event.data for name in SCENES for event in sidecar.scene(name).history() if event.data]


def in_consensus(folder):
    """Return an agent's configuration, a path for its backup, and its configuration file."""
    (config,) = group_configs(folder, 1)
    config |= {"documents": {"data": str(folder / "documents")}, "scenes": {"storage": "consensus"}}
    settings = folder / "restore.yaml"
    settings.write_text(yaml.safe_dump(config))
    return config, folder / "monday.backup", settings


def is_registered(data):
    return any(b"scenes in consensus" in file.read_bytes() for file in data.glob("documents.sqlite*"))


def has_checkpoint(state):
    return any(CHECKPOINT in file.read_bytes() for file in state.rglob("*") if file.is_file())


@pytest.mark.slow
@pytest.mark.parametrize(("section", "expected"), [("state", ["later"]), ("documents", ["returned", "later"])])
def test_a_restore_erases_only_what_preceded_the_erasure(tmp_path, section, expected):
    config, file, settings = in_consensus(tmp_path)
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        sidecar.scene("other").post("bob", "stays")
        post(sidecar, "private")
        wait_until(lambda: is_registered(tmp_path / "documents"), "the registration of the scenes")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
        assert sidecar.documents.erase("ann", wait_s=BOUND_S).complete
        post(sidecar, "returned")
    assert backup("restore", file, "--config", settings, "--force", "--only", section) == 0
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        assert not sidecar.documents.erase("nobody", wait_s=BOUND_S).pending  # the keeper has then dealt with Ann
        post(sidecar, "later")
        assert texts(sidecar) == expected * len(SCENES)
        assert [event.data for event in sidecar.scene("other").history()] == ["stays"]


@pytest.mark.slow
@pytest.mark.parametrize("region", ["eu", "us"])
def test_scenes_are_found_in_whichever_region_serves_them_first(tmp_path, region):
    (config,) = group_configs(tmp_path, 1)
    config["documents"] = {"data": str(tmp_path / "documents")}
    config["agent"]["region"] = "eu"
    file, settings = tmp_path / "monday.backup", tmp_path / "restore.yaml"
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        post(sidecar, "saved")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
    config["agent"]["region"] = region
    settings.write_text(yaml.safe_dump(config))
    assert backup("restore", file, "--config", settings, "--force") == 0
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        post(sidecar, "later")
        assert texts(sidecar) == ["saved", "later"] * len(SCENES)


@pytest.mark.slow
def test_a_backup_from_before_the_erasures_were_repeated_revives_nothing(tmp_path):
    config, file, settings = in_consensus(tmp_path)
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        post(sidecar, "private")
        wait_until(lambda: is_registered(tmp_path / "documents"), "the registration of the scenes")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
        assert sidecar.documents.erase("ann", wait_s=BOUND_S).complete
    assert backup("restore", file, "--config", settings, "--force", "--only", "state") == 0
    without_documents = {name: section for name, section in config.items() if name != "documents"}
    with AgentProcess(without_documents) as agent, sdk(agent) as sidecar:
        post(sidecar, "returned")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
    assert backup("restore", file, "--config", settings, "--force") == 0
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        assert not sidecar.documents.erase("nobody", wait_s=BOUND_S).pending
        assert texts(sidecar) == ["returned"] * len(SCENES)


@pytest.mark.slow
def test_the_first_scenes_survive_an_earlier_erasure_and_a_refused_one(tmp_path):
    config, _, _ = in_consensus(tmp_path)
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        wait_until(lambda: is_registered(tmp_path / "documents"), "the empty group's registration")
        assert sidecar.documents.erase("ann", wait_s=BOUND_S).complete
        post(sidecar, "returned")
        with pytest.raises(SidecarError, match="repeat_after"):
            sidecar.documents.erase("ann", repeat_after_s=90_000)
        assert sidecar.documents.erase("nobody", wait_s=BOUND_S).complete
        assert texts(sidecar) == ["returned"] * len(SCENES)


@pytest.mark.slow
def test_an_overdue_repeat_erases_only_the_events_from_before_its_time(tmp_path):
    config, _, _ = in_consensus(tmp_path)
    repeat_after_s = 6
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        wait_until(lambda: is_registered(tmp_path / "documents"), "the empty group's registration")
        sidecar.documents.erase("ann", wait_s=0, repeat_after_s=repeat_after_s)
        overdue_at = time.time() + repeat_after_s + OVERDUE_S
        assert sidecar.documents.erase("nobody", wait_s=BOUND_S).complete
        post(sidecar, "late reply")
    wait_until(lambda: time.time() > overdue_at, "the repeat to be overdue")
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        post(sidecar, "returned")
        assert not sidecar.documents.erasure("ann", wait_s=BOUND_S).pending
        assert texts(sidecar) == ["returned"] * len(SCENES)


@pytest.mark.slow
def test_a_replay_that_the_scenes_have_missed_spares_later_events(tmp_path):
    config, file, settings = in_consensus(tmp_path)
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        post(sidecar, "private")
        wait_until(lambda: has_checkpoint(tmp_path / "member-0"), "the checkpoint")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
    repeats = {erasures.Erased("ann", user_only=False): time.time()}
    erasures.extend_list(tmp_path, erasures.Installation(repeats=repeats))
    assert backup("restore", file, "--config", settings, "--force", "--only", "documents") == 0
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        post(sidecar, "returned")
        assert not sidecar.documents.erase("nobody", wait_s=BOUND_S).pending
        assert texts(sidecar) == ["returned"] * len(SCENES)
