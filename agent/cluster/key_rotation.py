"""Cluster-wide key ring commands: list, and Serf's three rotation steps install, use and remove.

Commands travel as RPCs encrypted with the ring they change. Serf agents use another mechanism, so they are listed as errors and left
unchanged.
"""

from collections import Counter
from typing import Final

from agent.cluster.keys import fingerprint
from agent.cluster.state import ClusterState
from agent.cluster.status import KeysChanged
from agent.cluster.swim.keyring import KeyRingError
from agent.cluster.swim.messages import DEAD, LEFT
from agent.cluster.wan_rpc import RegionKeys, WanRpc, remote_name
from agent.core.security import key_bytes

WAIT_S: Final = 5.0
REMOTE_WAIT_S: Final = 8.0
"""Timeout for other regions, which includes their members' `WAIT_S`."""
OPERATIONS: Final = ("list", "install", "use", "remove")
NO_RESPONSE: Final = "no response; is it running, and is its clock within 30 s of this agent's?"
IS_DEAD: Final = "dead: start it, or run `pilotfish cluster remove` if it is gone for good"
FOREIGN: Final = "not a Pilotfish agent: change its keyring directly"
NAMED_MAX: Final = 20


class KeyRotation:
    def __init__(self, cluster: ClusterState, regions: WanRpc) -> None:
        self._regions = regions
        self._cluster = cluster

    async def execute(self, operation: str, key: str, *, force: bool = False) -> KeysChanged:
        """Run a key operation locally, then on all members, reaching other regions through the gateways.

        Member order does not matter, since each step keeps all traffic readable. Dead members, and regions with no responding gateway,
        are reported as errors. Only with `force` may a step cut them off.
        """
        cluster = self._cluster
        if operation in ("use", "remove"):
            await self._check(operation, key, force=force)
        local = await self.run_in_region(operation, key)
        remote = {each.region: each for each in await self._regions.keys(operation, key, REMOTE_WAIT_S)} if self._regions.names else {}
        errors = dict(local.errors)
        for region in self._regions.names:
            if region in remote:
                errors.update((remote_name(region, name), text) for name, text in remote[region].errors.items())
            else:
                errors[f"region {region}"] = "no gateway responds: retry, or run the command in that region"
        holders, encrypting = Counter(local.holders), Counter(local.sealing)
        left = list(local.left)
        for each in remote.values():
            left += (remote_name(each.region, name) for name in each.left)
            holders.update(each.holders)
            encrypting.update(each.sealing)
        own = [each["fingerprint"] for each in cluster.keys.fingerprints()]
        regions = {local.region: local, **remote} if self._regions.names else {}
        return {
            "op": operation,
            "scope": "cluster" if local.of > 1 or regions else "local",
            "acknowledged": local.acknowledged + sum(each.acknowledged for each in remote.values()),
            "expected_acks": local.of + sum(each.of for each in remote.values()),
            "errors": errors,
            "left": left,
            "keys": [
                {"fingerprint": name, "primary": name in own[:1], "members": count, "encrypting_members": encrypting[name]}
                for name, count in holders.items()
            ],
            "regions": {name: {"acknowledged": each.acknowledged, "expected_acks": each.of} for name, each in sorted(regions.items())},
        }

    async def _check(self, operation: str, key: str, *, force: bool) -> None:
        """Refuse an operation that would cut off members that missed an earlier step, or that cannot be asked."""
        own = [each["fingerprint"] for each in self._cluster.keys.fingerprints()]
        name = key if key in own else fingerprint(key_bytes(key))
        if name not in own or (operation == "remove" and name == own[0]):
            return  # the local key ring will refuse it
        found = await self.execute("list", "")
        row = next(each for each in found["keys"] if each["fingerprint"] == name)
        if operation == "use" and row["members"] < found["acknowledged"]:
            raise ValueError(
                f"{found['acknowledged'] - row['members']} of {found['expected_acks']} members do not have the key; install it again first"
            )
        if operation == "remove" and row["encrypting_members"]:
            members = f"{row['encrypting_members']} of {found['expected_acks']} members"
            raise ValueError(f"{members} still encrypt with the key; switch them to the other key first")
        missing = sorted(name for name, text in found["errors"].items() if text != FOREIGN)
        if missing and not force:
            raise ValueError(
                f"this step would cut off {_listed(missing)}, whose keys cannot be checked; see `pilotfish cluster keys list`. "
                "With --force, give each the new keys before it returns"
            )
        if operation == "remove" and name in self._cluster.keys.inline and not force:
            raise ValueError(
                "the key is in `cluster.keys`, so it would return at the next restart; remove it there, or use `cluster.keyring_file`. "
                "--force removes it until then"
            )

    async def run_in_region(self, operation: str, key: str) -> RegionKeys:
        """Run a key operation in this region only."""
        cluster = self._cluster
        if operation not in OPERATIONS:
            raise ValueError(f"found {operation!r}, expected one of {', '.join(OPERATIONS)}")
        own = self.run_locally(operation, key)
        names = sorted(cluster.peers.live)
        responses = await cluster.rpc.request(names, cluster.stamps.now(), "keys", (operation, key), WAIT_S) if cluster.running else {}
        errors = {name: responses[name].error if name in responses else NO_RESPONSE for name in names}
        errors = {name: text for name, text in errors.items() if text}
        errors.update(
            (node.name, FOREIGN)
            for node in cluster.swim.members()
            if node.state < DEAD and node.name != cluster.name and node.name not in cluster.peers.live
        )
        absent = {name: text for name, text in cluster.absent_replicas().items() if name not in responses} | self._dead_members()
        errors.update(absent)
        left = [node.name for node in cluster.swim.members() if node.state == LEFT and node.name not in absent]
        rings = [own, *(response.values for response in responses.values())]
        holders, encrypting = Counter(name for ring in rings for name in ring), Counter(ring[0] for ring in rings if ring)
        acknowledged = 1 + sum(not response.error for response in responses.values())
        expected = 1 + len({*names, *absent})
        return RegionKeys(cluster.region, acknowledged, expected, errors, dict(holders), dict(encrypting), sorted(left)[:NAMED_MAX])

    def _dead_members(self) -> dict[str, str]:
        return {node.name: IS_DEAD for node in self._cluster.swim.members() if node.state == DEAD}

    def run_locally(self, operation: str = "", key: str = "") -> tuple[str, ...]:
        """Run a key operation locally and return the ring's fingerprints, primary first. Raises ValueError."""
        cluster = self._cluster
        if operation != "list":
            try:
                done = cluster.keys.change(operation, key)
            except KeyRingError as error:
                raise ValueError(str(error)) from None
            cluster.note_keys(done)
        return tuple(each["fingerprint"] for each in cluster.keys.fingerprints())


def _listed(names: list[str]) -> str:
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
