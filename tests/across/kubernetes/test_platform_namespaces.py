"""The trial platform, upgraded from the last release."""

from tests.across.kubernetes.control_plane import PREVIOUS_RELEASE
from tests.across.kubernetes.manifests import IDLE, admin, deployment, output

TRIAL = "mtls.mode=strict,injector.replicas=1,coordinator.enabled=true,coordinator.replicas=1,platform.enabled=true,platform.replicas=1"
NAMESPACES = ("games", "shop")


def test_only_named_namespaces_join_and_no_application_changes_the_group(cluster, node, install):
    install(f"--set {TRIAL},image.tag=previous,fleet.namespaces={{games}}", PREVIOUS_RELEASE / "charts" / "pilotfish")
    for namespace in NAMESPACES:
        cluster.namespace(namespace)
        cluster.apply(*deployment("old", IDLE), namespace=namespace)
        cluster.rolled_out(namespace, "old")

    cluster.kubectl("-n shop create secret generic pilotfish-sidecar")
    notes = cluster.helm("upgrade pilotfish CHART --reset-then-reuse-values --wait --set image.tag=")
    cluster.wait(lambda: len(node.pods("pilotfish", "pilotfish-injector")) == 1, "the old injector to end")
    assert "namespace shop will not join" in notes and "namespace games" not in notes

    for namespace in NAMESPACES:
        cluster.apply(*deployment("new", IDLE), namespace=namespace)
        cluster.rolled_out(namespace, "new", "old")
    (member,), (outsider,) = (node.pods(namespace, "new-") for namespace in NAMESPACES)
    cluster.wait(lambda: "pilotfish-coordinator-0" in str(admin(member, "/consensus/members")), "the named namespace to join")
    assert admin(outsider, "/config")["cluster"] is None
    assert "pilotfish-secret" not in [volume["name"] for volume in outsider.spec["volumes"]]
    remove = ("--json", '{"agent": "pilotfish-coordinator-0"}', "http://127.0.0.1:15020/consensus/remove")
    assert "may not change the consensus group" in output(member, "app", "curl", "-s", *remove)

    events = "get events --all-namespaces --field-selector source=pilotfish --output custom-columns=:reason,:involvedObject.name"
    cluster.wait(lambda: cluster.kubectl(events).count("RestartNeeded") == len(NAMESPACES), "an Event on each old pod")
    assert "new-" not in cluster.kubectl(events)
