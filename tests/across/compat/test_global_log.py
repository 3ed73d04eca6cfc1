"""Replicas of the last release and of the working tree agree on the global log. Run by `make compat`."""

from contextlib import ExitStack

import httpx
import pytest

from tests.across.compat.builds import CURRENT, Agent, group_configs
from tests.across.compat.test_upgrade import leader, transfer_leadership
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def test_mixed_region_agrees_across_compactions(release, tmp_path):
    configs, expected = group_configs(tmp_path, 3), {}
    for config in configs:
        config["agent"]["region"] = "eu"
        config["consensus"]["hierarchy"] = {"regions": ["eu"], "bind": config["consensus"]["bind"].replace(":7948", ":7949")}

    def write(agent, key):
        value = key.encode().ljust(200_000)
        response = client.put(f"http://{agent.api}/v1/kv/{key}?scope=global", content=value)
        expected[key] = (value, response.is_success and f'"{response.json()["revision"]}"')
        return response.is_success

    def local_copy(agent):
        responses = {key: client.get(f"http://{agent.api}/v1/kv/{key}?scope=global&consistency=stale") for key in expected}
        return {key: (response.content, response.headers.get("ETag")) for key, response in responses.items()}

    with ExitStack() as stack:
        client = stack.enter_context(httpx.Client(timeout=60, trust_env=False))
        agents = [stack.enter_context(Agent(build, config)) for build, config in zip((release, CURRENT, CURRENT), configs, strict=True)]
        leader(*agents)
        for agent in agents[:2]:
            transfer_leadership(agent, agents)
            for number in range(60):
                wait_until(lambda agent=agent, number=number: write(agent, f"k{number % 7}"), "a global write")
        for index, build in enumerate((CURRENT, release)):  # each version loads the other's snapshot
            agents[index].post("/consensus/snapshot")
            assert agents[index].stop() == 0
            agents[index] = stack.enter_context(Agent(build, configs[index]))
            transfer_leadership(agents[index], agents)
            wait_until(lambda index=index: write(agents[index], f"after{index}"), "a global write")
        wait_until(lambda: all(local_copy(agent) == expected for agent in agents), "equal values and revisions")
