"""The injector takes each agent's UID from its OpenShift namespace."""

import json

import pytest
from aiohttp import web

from agent.fleet.injector.server import UID_RANGE, last_uid
from tests.fleet.unit.injector.test_pod import agent_of, pod
from tests.harness.kubernetes.injector import InjectorProcess, applied
from tests.harness.kubernetes.watch_api import WatchApi

ANNOTATIONS = {"shop": {UID_RANGE: "1000680000/10000"}, "games": {UID_RANGE: "1000690000-1000699999"}, "plain": None}


class OpenShift(WatchApi):
    async def _get_namespace(self, request):
        return web.json_response({"metadata": {"annotations": ANNOTATIONS[request.match_info["name"]]}})


def test_the_agent_and_its_redirect_rules_use_the_last_uid_of_the_range(tmp_path):
    given = pod({"mode": "transparent", "redirect": "node"})
    with OpenShift() as api, InjectorProcess(tmp_path, api={"server": api.url, "token_file": "/dev/null", "openshift": True}) as injector:
        for namespace, uid in (("shop", 1000689999), ("games", 1000699999), ("plain", 15001)):
            admitted = applied(given, injector.review(given, namespace=namespace))
            assert agent_of(admitted["spec"])["securityContext"]["runAsUser"] == uid
            assert admitted["spec"]["initContainers"][0]["securityContext"]["runAsUser"] == uid
            (rules,) = (text for text in admitted["metadata"]["annotations"].values() if "agent_user" in text)
            assert json.loads(rules)["agent_user"] == uid


@pytest.mark.parametrize("text", ["", "1000", "1000/1", "1000/0", "2000-1000", "a/b", "9999999999/10"])
def test_an_unusable_range_gives_no_uid(text):
    assert last_uid(text) is None
