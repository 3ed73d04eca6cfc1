"""The role-play game in the namespace `tavern`, and a player who keeps talking."""

import threading
from itertools import count
from pathlib import Path

import yaml

from tests.across.containers.cluster import GAME_VALUES, await_rollouts
from tests.across.containers.shell import WAIT_S, attempt, eventually, run
from tests.harness.agent import ROOT
from tests.harness.wait import wait_until

MANIFEST = (ROOT / "examples/roleplay/deploy/app.yaml").read_text()
GRANTS = yaml.safe_load((ROOT / GAME_VALUES).read_text())["access"]["grants"]
PAGE = Path(__file__).with_name("page.py").read_text()
IN_GAME = "kubectl --namespace tavern exec -i deployment/roleplay -c roleplay -- python"
READ_HISTORY = """
from pilotfish import Sidecar
with Sidecar() as sidecar:
    for message in sidecar.persona("innkeeper").history("common-room", 1000):
        print(message.content)
"""


class Player(threading.Thread):
    def __init__(self):
        super().__init__()
        self.acknowledged = []
        self.stopping = threading.Event()

    def run(self):
        for number in count():
            sentence = f"This is line {number}."
            if attempt(f"timeout 60 {IN_GAME} -m pilotfish_roleplay.terminal Ann '{sentence}'").returncode == 0:
                self.acknowledged.append(sentence)
            if self.stopping.wait(2):
                return

    def assert_plays_and_has_lost_nothing(self):
        before = len(self.acknowledged)
        wait_until(lambda: len(self.acknowledged) > before + 1, "two more acknowledged messages", WAIT_S, interval_s=1)
        acknowledged = set(self.acknowledged)
        assert acknowledged - set(eventually(f"{IN_GAME} -", stdin=READ_HISTORY).splitlines()) == set()


def deploy_game(manifest, image):
    text = manifest.replace("registry.example/roleplay:tutorial", image).replace("imagePullPolicy: Always", "imagePullPolicy: Never")
    run("kubectl apply --filename -", text)
    await_rollouts("tavern")


def play_on_the_page():
    eventually(f"{IN_GAME} - http://127.0.0.1:8080", "Innkeeper: ", PAGE)
