"""The game and its issued tokens keep working while a production region is upgraded."""

import pytest

from tests.containers import region
from tests.containers.cluster import FULL, await_rollouts, new_cluster, restart_counts
from tests.containers.game import GRANTS, IN_GAME, MANIFEST, Player, deploy_game, play_on_the_page
from tests.containers.region import STORES, printing
from tests.containers.shell import build, eventually, run

SENTENCE = "Remember me."
READ_AS_USER = """
import sys
from urllib.request import Request, urlopen
for listener in ("127.0.0.1:15031", "pilotfish-rooms.pilotfish.svc"):
    url = f"http://{listener}/v1/personas/innkeeper/messages?conversation=cleo/first"
    print(urlopen(Request(url, headers={"Authorization": f"Bearer {sys.argv[1]}"}), timeout=30).read())
"""
NEW_IMAGE = {"image": region.SMALL["image"]}
UPGRADES = [pytest.param("0.8.0", [NEW_IMAGE], id="0.8.0")]


@pytest.fixture
def player(version):
    image = {"repository": "registry.example/released", "tag": version}
    released_game = f"registry.example/roleplay:{version}"
    build("full", "stores", f"release-{version}", f"game-{version}")
    with new_cluster(f"production-{version}", FULL, released_game, "{repository}:{tag}".format(**image), *STORES):
        region.start_stores()
        values = {"image": image, "access": {"grants": GRANTS}, "platform": {"replicas": 2}}
        region.install(values, chart=f"/state/release-{version}/charts/pilotfish")
        region.create_tables()
        deploy_game(MANIFEST, released_game)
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


@pytest.mark.parametrize(("version", "steps"), UPGRADES)
def test_the_game_and_its_tokens_work_after_each_step(player, steps):
    write = f"sidecar.persona('innkeeper').add_message('cleo/first', 'cleo', {SENTENCE!r}, id='cleo/1')"
    eventually(f"{IN_GAME} -", stdin=printing(write))
    issue = "sidecar.user_token('cleo', conversations={'innkeeper': 'write'}, ttl_s=3600)"
    token = run(f"{IN_GAME} -", printing(issue)).strip()
    assert_works(player, token)
    for values in steps:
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
