"""The commands of the guide "Cache, shard and scale a Deployment", as written, while the example's users keep chatting."""

import json
import time

from tests.across.containers.cluster import FULL, new_cluster, restart_counts, terminal
from tests.across.containers.shell import WAIT_S, build, eventually, run
from tests.harness.agent import ROOT
from tests.harness.coordinator.room_work import Work, overlaps
from tests.harness.tutorial import Step, steps
from tests.harness.wait import wait_until

PAGE = (ROOT / "docs/getting-started/deployment.md").read_text(encoding="utf-8")
ROOMS = [f"room-{number}" for number in range(12)]
CALLERS = ("deployment/web", "deployment/browsers")
"""With a sidecar, and through nginx."""
KINDS = ("posts", "replies", "socket_messages")
KEPT_LOGS = "/var/log/pods-kept"


class Reader:
    """Follows the guide, and looks at what its users and the coordinator see."""

    def __init__(self, shell):
        self._shell = shell
        self.remaining = list(steps(PAGE))

    def follow(self, until):
        """Run the next commands, up to the first that contains the text."""
        while True:
            step = self.remaining.pop(0)
            self._shell.run(step)
            if until in step.command:
                return

    def coordinator(self, *paths):
        urls = " ".join(f"'http://127.0.0.1:15040/v1/{path}'" for path in paths)
        self._shell.run(Step(f'curl --silent --fail --write-out "\\n" --header "Authorization: Bearer $PILOTFISH_TOKEN" {urls}', ""))
        return [json.loads(line) for line in self._shell.output_of("curl").splitlines() if line]

    def owners(self):
        found = self.coordinator(*(f"shards/chat.chat?key={room}" for room in ROOMS))
        return {room: "".join(one["key"]["owners"]).removesuffix(".chat") for room, one in zip(ROOMS, found, strict=True)}

    def settle(self, name, replicas, version):
        """Wait until only this Deployment's pods serve, each room's WebSocket is at its owner, and every kind of traffic goes on."""
        wait_until(lambda: len(pods(name)) == replicas, f"{replicas} pods of {name}", WAIT_S, interval_s=1)

        def have_their_share():
            (status,) = self.coordinator("shards/chat.chat")
            return {owner.removesuffix(".chat") for one in status["slices"] for owner in one["owners"]} == pods(name)

        wait_until(have_their_share, "every pod to own shards", WAIT_S, interval_s=1)
        for caller in CALLERS:
            self._wait_for_traffic(caller, version)
        assert restart_counts() == {}
        run(f"mkdir -p {KEPT_LOGS} && cp --archive --link --force /var/log/pods/chat_chat-* {KEPT_LOGS}")  # outlasts the pods
        return totals()

    def _wait_for_traffic(self, caller, version):
        wait_until(
            lambda: totals(caller)["socket_pods"] == self.owners(), f"the WebSockets of {caller} to reach their owners", 60, interval_s=1
        )
        before = totals(caller)

        def have_gone_on():
            now = totals(caller)
            return all(now[kind].get(version, 0) >= before[kind].get(version, 0) + len(ROOMS) for kind in KINDS)

        wait_until(have_gone_on, f"version {version} to serve every kind of traffic of {caller}", 60, interval_s=1)


def pods(name):
    """Terminating pods count."""
    return set(run(f"kubectl -n chat get pods --selector app={name} --output jsonpath='{{.items[*].metadata.name}}'").split())


def totals(caller="deployment/web"):
    """The totals of a caller's users, among which there is no failure."""
    found = json.loads(run(f"kubectl -n chat logs {caller} --tail 1"))
    assert found["failed"] == 0, "\n".join(found["last_failures"])
    return found


def work_since(start):
    """What the servers have logged."""
    lines = run(f"""cat {KEPT_LOGS}/*/chat/*.log | grep --only-matching '{{"pod".*}}'""").splitlines()
    return [work for line in lines if (work := Work(**json.loads(line))).ended > start]


def test_a_sharded_chat_is_updated_scaled_and_released_without_a_failure():
    build("full")
    with new_cluster("deployment", FULL), terminal("deployment") as shell:
        run(f"rm -rf {KEPT_LOGS}")
        reader = Reader(shell)
        reader.follow("shards show")
        wait_until(lambda: len(pods("web") | pods("browsers")) == 2, "the previous callers to stop", WAIT_S, interval_s=1)
        callers = pods("web") | pods("browsers")
        for caller in CALLERS:
            eventually(f"kubectl -n chat logs {caller}", "failed")
        sharded = reader.settle("chat", 2, "1")
        sharded_at = time.time()

        first_pods = pods("chat")
        reader.follow("logs deployment/browsers")
        updated = reader.settle("chat", 2, "2")
        assert pods("chat").isdisjoint(first_pods)
        assert updated["reconnects"] >= sharded["reconnects"] + len(ROOMS)

        reader.follow("readyReplicas=4")
        grown = reader.settle("chat", 4, "2")
        assert grown["reconnects"] > updated["reconnects"]
        rush = totals("rush")
        assert all(rush[kind]["2"] >= 36 for kind in KINDS)

        reader.follow("scaling history")
        shrunk = reader.settle("chat", 2, "2")
        assert shrunk["reconnects"] > grown["reconnects"]
        (scaling,) = reader.coordinator("scaling/chat.chat")
        counts = [2, *(decision["replicas"] for decision in scaling["history"] if decision["applied"])]
        assert (max(counts), counts[-1]) == (4, 2), scaling

        reader.follow("sleep")
        released = reader.settle("chat-canary", 2, "3")
        (rollout,) = reader.coordinator("rollouts/chat.chat:80")
        assert [event["share"] for event in rollout["history"] if event["actor"] == "coordinator"][:2] == [0.5, 1.0], rollout
        assert released["reconnects"] >= shrunk["reconnects"] + len(ROOMS)

        reader.follow("delete deployment")
        wait_until(lambda: not pods("chat-canary"), "the canary to stop", WAIT_S, interval_s=1)
        promoted = reader.settle("chat", 2, "3")
        assert promoted["reconnects"] >= released["reconnects"] + len(ROOMS)
        assert any(overlaps(work_since(0.0))), "before the annotation, both pods served each room"
        assert list(overlaps(work_since(sharded_at))) == []
        assert (reader.remaining, pods("web") | pods("browsers")) == ([], callers)
        assert run("kubectl -n chat get events --field-selector involvedObject.kind=Service,type=Warning --output name") == ""
