"""Cluster-wide key ring commands: list, and Serf's three rotation steps install, use and remove.

Commands travel as RPCs encrypted with the ring they change. Serf agents use another mechanism, so they are listed as errors and left
unchanged.
"""

from collections import Counter
from typing import Any, Final

from agent.cluster.keys import fingerprint
from agent.cluster.state import ClusterState
from agent.cluster.wan_rpc import RegionKeys, WanRpc, far_name
from agent.core.security import key_octets
from agent.core.swim.keyring import KeyRingError
from agent.core.swim.messages import DEAD

WAIT_S: Final = 5.0
FAR_WAIT_S: Final = 8.0
"""The other regions' members have `WAIT_S` of it."""
OPERATIONS: Final = ("list", "install", "use", "remove")
UNHEARD: Final = "no response; is it running, and is its clock within 30 s of this agent's?"
FOREIGN: Final = "not a Pilotfish agent: change its keyring directly"


class KeyRotation:
    def __init__(self, cluster: ClusterState, regions: WanRpc) -> None:
        self._regions = regions
        self._cluster = cluster

    async def give(self, operation: str, key: str) -> dict[str, Any]:
        """Do it here, then ask everybody to, in other regions through the gateways. The order in which members do it does not matter:
        each step leaves all able to hear all. A region where no gateway answers is among the errors."""
        cluster = self._cluster
        if operation in ("use", "remove"):
            await self._check(operation, key)
        here = await self.give_here(operation, key)
        far = {each.region: each for each in await self._regions.keys(operation, key, FAR_WAIT_S)} if self._regions.names else {}
        errors = dict(here.errors)
        for region in self._regions.names:
            if region in far:
                errors.update((far_name(region, name), text) for name, text in far[region].errors.items())
            else:
                errors[f"region {region}"] = "no gateway responds: retry, or run the command in that region"
        holders, sealing = Counter(here.holders), Counter(here.sealing)
        for each in far.values():
            holders.update(each.holders)
            sealing.update(each.sealing)
        own = [str(each["fingerprint"]) for each in cluster.keys.fingerprints()]
        regions = {here.region: here, **far} if self._regions.names else {}
        return {
            "op": operation,
            "scope": "cluster" if here.of > 1 or regions else "local",
            "acknowledged": here.acknowledged + sum(each.acknowledged for each in far.values()),
            "of": here.of + sum(each.of for each in far.values()),
            "errors": errors,
            "keys": [
                {"fingerprint": name, "primary": name in own[:1], "members": count, "sealing": sealing[name]}
                for name, count in holders.items()
            ],
            "regions": {name: {"acknowledged": each.acknowledged, "of": each.of} for name, each in sorted(regions.items())},
        }

    async def _check(self, operation: str, key: str) -> None:
        """Refuse what would leave members that answer unable to hear the others, or to be heard: they missed an earlier step."""
        own = [str(each["fingerprint"]) for each in self._cluster.keys.fingerprints()]
        name = key if key in own else fingerprint(key_octets(key))
        if name not in own or (operation == "remove" and name == own[0]):
            return  # it is refused here already
        found = await self.give("list", "")
        row = next(each for each in found["keys"] if each["fingerprint"] == name)
        if operation == "use" and row["members"] < found["acknowledged"]:
            raise ValueError(
                f"{found['acknowledged'] - row['members']} of {found['of']} members do not have the key; install it again first"
            )
        if operation == "remove" and row["sealing"]:
            raise ValueError(f"{row['sealing']} of {found['of']} members still encrypt with the key; switch them to the other key first")

    async def give_here(self, operation: str, key: str) -> RegionKeys:
        """In this region."""
        cluster = self._cluster
        if operation not in OPERATIONS:
            raise ValueError(f"found {operation!r}, expected one of {', '.join(OPERATIONS)}")
        own = self.obey(operation, key)
        names = sorted(cluster.peers.live)
        answers = await cluster.rpc.ask(names, cluster.stamps.now(), "keys", (operation, key), WAIT_S) if cluster.running else {}
        errors = {name: answers[name].error if name in answers else UNHEARD for name in names}
        errors = {name: text for name, text in errors.items() if text}
        errors.update(
            (node.name, FOREIGN)
            for node in cluster.swim.members()
            if node.state < DEAD and node.name != cluster.name and node.name not in cluster.peers.live
        )
        rings = [own, *(answer.values for answer in answers.values())]
        holders, sealing = Counter(name for ring in rings for name in ring), Counter(ring[0] for ring in rings if ring)
        acknowledged = 1 + sum(not answer.error for answer in answers.values())
        return RegionKeys(cluster.region, acknowledged, 1 + len(names), errors, dict(holders), dict(sealing))

    def obey(self, operation: str = "", key: str = "") -> tuple[str, ...]:
        """Do it here. The fingerprints of the ring, the primary first. ValueError: it is not possible."""
        cluster = self._cluster
        if operation != "list":
            try:
                done = cluster.keys.change(operation, key)
            except KeyRingError as error:
                raise ValueError(str(error)) from None
            cluster.note_keys(done)
        return tuple(str(each["fingerprint"]) for each in cluster.keys.fingerprints())
