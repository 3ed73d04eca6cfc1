"""The game and its issued tokens keep working while a production region of 0.5.0 is upgraded and gets strict `access.members`."""

import pytest

from tests.containers import region
from tests.containers.cluster import FULL, await_rollouts, new_cluster, restart_counts
from tests.containers.game import GRANTS, IN_GAME, MANIFEST, Player, deploy_game, play_on_the_page
from tests.containers.region import STORES, printing
from tests.containers.shell import build, eventually, run

RELEASED = {"repository": "registry.example/released", "tag": "0.5.0"}
RELEASED_GAME = "registry.example/roleplay:0.5.0"
SENTENCE = "Remember me."
READ_AS_USER = """
import sys
from urllib.request import Request, urlopen
for listener in ("127.0.0.1:15031", "pilotfish-rooms.pilotfish.svc"):
    url = f"http://{listener}/v1/personas/innkeeper/messages?conversation=cleo/first"
    print(urlopen(Request(url, headers={"Authorization": f"Bearer {sys.argv[1]}"}), timeout=30).read())
"""
STEPS = (
    {"image": region.SMALL["image"]},
    {"access": {"members": {"mode": "permissive"}}},
    {"access": {"members": {"mode": "strict"}}},
)


@pytest.fixture
def player():
    build("full", "stores", "release-0.5")
    with new_cluster("upgrade-from-0.5", FULL, RELEASED_GAME, "{repository}:{tag}".format(**RELEASED), *STORES):
        region.start_stores()
        values = {"image": RELEASED, "access": {"grants": GRANTS}, "platform": {"replicas": 2}}
        region.install(values, chart="/state/release-0.5/charts/pilotfish")
        region.create_tables()
        deploy_game(MANIFEST, RELEASED_GAME)
        player = Player()
        player.start()
        try:
            yield player
        finally:
            player.stopping.set()
            player.join()


def assert_works(player, token):
    player.assert_plays_and_has_lost_nothing()
    play_on_the_page()
    assert eventually(f"{IN_GAME} - {token}", stdin=READ_AS_USER).count(SENTENCE) == 2
    assert restart_counts() == {}


def test_the_game_and_its_tokens_work_after_each_step(player):
    write = f"sidecar.persona('innkeeper').add_message('cleo/first', 'cleo', {SENTENCE!r}, id='cleo/1')"
    eventually(f"{IN_GAME} -", stdin=printing(write))
    issue = "sidecar.user_token('cleo', conversations={'innkeeper': 'write'}, ttl_s=3600)"
    token = run(f"{IN_GAME} -", printing(issue)).strip()
    assert_works(player, token)
    for values in STEPS:
        region.upgrade(values)
        assert_works(player, token)  # through the sidecar of the step before
        if "access" in values:
            (former,) = run("kubectl --namespace tavern get pods --output name").split()
            run("kubectl --namespace tavern rollout restart deployment/roleplay")
            await_rollouts("tavern")
            eventually(f"! kubectl --namespace tavern get {former}")
            assert_works(player, token)
    assert "ROOM_SECRET" not in run("kubectl --namespace tavern get secret pilotfish-sidecar --output jsonpath={.data}")
    command, log = region.save_backup()
    assert "--coordinator=https://" in command and "saved " in log
