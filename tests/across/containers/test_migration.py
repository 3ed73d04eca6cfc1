"""A team moves over from Linkerd under traffic, makes mistakes, deploys, upgrades and tries to uninstall.

The tests share one cluster, and run in order. No caller retries, and none may see a failure.
"""

import json

import pytest

from tests.across.containers import cluster, mistakes
from tests.across.containers import test_strict_mtls as guide
from tests.across.containers.cluster import FULL, TIMEOUT, WRAPPERS, apply, await_rollouts, schemaless_crd
from tests.across.containers.shell import WAIT_S, attempt, build, eventually, run
from tests.across.containers.test_strict_mtls import KEPT_LOGS, assert_no_call_failed, results
from tests.harness.agent import ROOT
from tests.harness.tutorial import Step, steps
from tests.harness.wait import wait_until

PAGE = (ROOT / "docs/getting-started/migrating.md").read_text(encoding="utf-8")
CRDS = {"gateway.networking.k8s.io": "HTTPRoute", "linkerd.io": "ServiceProfile", "security.istio.io": "PeerAuthentication"}
INJECTOR = "--namespace pilotfish deployment/pilotfish-injector"
WEB_AGENT = "kubectl --namespace office exec deployment/web --container pilotfish --"
BOOKS_STYLE = mistakes.route([mistakes.regex(r"/orders(/\d+)?")], "")


def start_linkerd():
    files = "-keyout /state/k8s/linkerd.key -out /state/k8s/linkerd.crt"
    run(f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=linkerd -addext subjectAltName=IP:127.0.0.1 {files}")
    run("cat /state/k8s/linkerd.crt /state/k8s/linkerd.key > /state/k8s/linkerd.pem")
    mounts = "--volume /state:/state:ro --volume /src/tests/across/containers/stand_ins:/stand_ins:ro"
    environment = "--env KUBECONFIG --env PATH=/usr/local/bin:/state/env/bin"
    script = "python /stand_ins/linkerd_injector.py /state/k8s/linkerd.pem"
    run(f"docker run --detach --network host {mounts} {environment} python:3.14-slim-trixie {script}")
    eventually("curl --silent --cacert /state/k8s/linkerd.crt https://127.0.0.1:8443/")
    webhook = {
        "name": "proxy-injector.linkerd.io",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "timeoutSeconds": 30,
        "clientConfig": {"url": "https://127.0.0.1:8443/", "caBundle": run("base64 --wrap 0 /state/k8s/linkerd.crt")},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}],
    }
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration"}
    apply("default", {**kind, "metadata": {"name": "linkerd-proxy-injector"}, "webhooks": [webhook]})


@pytest.fixture(scope="module")
def shell():
    build("full")
    with cluster.new_cluster("migration", FULL), cluster.terminal("migration") as shell:
        keep = "cp --archive --link --no-clobber /var/log/pods/."
        shell.run(Step(f"rm -rf {KEPT_LOGS}; while sleep 0.5; do {keep} {KEPT_LOGS} || true; done &", ""))
        apply("default", *(schemaless_crd(group, kind) for group, kind in CRDS.items()))
        start_linkerd()
        shell.run(Step(f"docker build --tag {guide.IMAGE} examples/orders && docker push {guide.IMAGE}", ""))
        for name in ("shop", "office"):
            run(f"kubectl create namespace {name} && kubectl annotate namespace {name} linkerd.io/inject=enabled")
            run(f"kubectl --namespace {name} apply --filename examples/orders/{name}.yaml")
            await_rollouts(name)
        run(f"kubectl --namespace shop annotate service orders timeout.linkerd.io/request=15s && {BOOKS_STYLE.command}")
        yield shell


def pilotfish(arguments):
    """The exit code and the output."""
    done = attempt(f"{WRAPPERS}\npilotfish {arguments}")
    return done.returncode, done.stdout + done.stderr


def assert_check_passes():
    code, output = pilotfish("check --kubernetes")
    assert code == 0, output


def assert_traffic_goes_on():
    before = results().total()
    wait_until(lambda: results().total() > before + 8, "further calls", WAIT_S, interval_s=0.5)
    assert_no_call_failed()


def containers():
    return run("kubectl get pods --all-namespaces --output jsonpath={..initContainers[*].name}").split()


def timeout_in_force():
    explanation = run(f"{WEB_AGENT} pilotfish why --json http://orders.shop/orders")
    return json.loads(explanation)["settings"]["timeouts.request"]["value"]


def test_the_pages_commands_move_both_namespaces_and_fail_no_request(shell):
    assert "linkerd-proxy" in containers()
    for step in steps(PAGE):
        shell.run(step)
    assert_traffic_goes_on()
    assert "ok 200 spiffe://cluster.local/ns/office/sa/web" in results()
    metrics = run(
        f"kubectl get --raw /api/v1/namespaces/office/pods/{guide.running('office', 'web')['metadata']['name']}:15021/proxy/metrics"
    )
    assert 'route="shop/mistake#0"' in metrics, "the route without backends has served the calls"
    run(BOOKS_STYLE.undo)


@pytest.mark.parametrize("mistake", mistakes.MISTAKES.values(), ids=list(mistakes.MISTAKES))
def test_a_mistake_is_refused_or_leaves_traffic_and_fails_the_check(shell, mistake):
    done = attempt(mistake.command)
    if not mistake.undo:
        assert done.returncode != 0 and mistake.says in done.stderr, done.stdout + done.stderr
        return
    assert done.returncode == 0, done.stderr
    try:
        code, output = pilotfish("check --kubernetes --json")
        errors = [f"{one['what']} {one['do']}" for one in json.loads(output) if one["grave"]]
        assert code == 1 and any(mistake.says in error for error in errors), output
        assert_traffic_goes_on()
    finally:
        run(mistake.undo)


def test_a_typo_while_the_injector_is_down_leaves_the_policy_and_fails_the_check(shell):
    run('kubectl --namespace office patch cronjob report --patch "spec: {suspend: true}"')  # its pods would start without an agent
    run(f"kubectl scale {INJECTOR} --replicas 0")
    run(f"kubectl --namespace pilotfish wait pods --selector app.kubernetes.io/component=injector --for delete {TIMEOUT}")
    run("kubectl --namespace shop annotate service orders pilotfish.io/retrys=2 pilotfish.io/timeout=1ms --overwrite")
    run(f"kubectl scale {INJECTOR} --replicas 2")
    await_rollouts("pilotfish")
    eventually("kubectl --namespace shop get events --field-selector involvedObject.kind=Service", "did you mean pilotfish.io/retries?")
    run("kubectl --namespace office rollout restart deployment/web")
    await_rollouts("office")
    wait_until(lambda: timeout_in_force() == 15, "the new caller to have the old timeout", WAIT_S, interval_s=2)
    code, output = pilotfish("check --kubernetes")
    assert code == 1 and "did you mean pilotfish.io/retries?" in output, output
    run("kubectl --namespace shop annotate service orders pilotfish.io/retrys- pilotfish.io/timeout=15s --overwrite")
    run('kubectl --namespace office patch cronjob report --patch "spec: {suspend: false}"')
    assert_traffic_goes_on()


def test_a_plaintext_caller_is_named_and_remembered_through_a_rolling_update(shell):
    def verdict(*options):
        (report,) = json.loads(pilotfish(f"callers --namespace shop --interval 0s --json {' '.join(options)}")[1])["namespaces"]
        return report

    code, output = pilotfish("callers --namespace shop --strict --interval 0s")
    assert code == 1 and "from pod office/legacy-" in output, output
    run("kubectl --namespace office delete deployment legacy --cascade=foreground")
    before = verdict()["observed_s"]
    run("kubectl --namespace shop rollout restart deployment/orders")
    await_rollouts("shop")
    wait_until(
        lambda: run("kubectl --namespace shop get pods --selector app=orders --output name").count("\n") == 2, "the old pods", WAIT_S
    )
    after = verdict()
    assert after["observed_s"] > before > 0
    assert (after["strict"]["answer"], [row["caller"] for row in after["strict"]["refused"]]) == ("no", ["anonymous"])
    wait_until(lambda: verdict("--since 20s")["strict"]["answer"] == "yes", "20 s without plaintext", WAIT_S)


@pytest.mark.parametrize(
    "change",
    [
        "kubectl --namespace shop rollout restart deployment && kubectl --namespace office rollout restart deployment",
        "helm upgrade pilotfish charts/pilotfish --namespace pilotfish --reuse-values --set injector.podAnnotations.round=two",
    ],
    ids=["rolling update", "helm upgrade"],
)
def test_a_healthy_cluster_passes_the_check_throughout(shell, change):
    def has_settled():
        assert_check_passes()
        rollouts = (f"kubectl --namespace {name} rollout status deployments --timeout 1s" for name in ("shop", "office", "pilotfish"))
        return attempt(" && ".join(rollouts)).returncode == 0

    run(change)
    wait_until(has_settled, "the rollout", WAIT_S)
    assert_check_passes()
    assert_traffic_goes_on()


def test_a_default_sidecar_is_slim_and_lives_within_its_request(shell):
    web = guide.running("office", "web")
    (agent,) = (one for one in web["spec"]["initContainers"] if one["name"] == "pilotfish")
    assert (agent["image"], agent["resources"]["requests"]["memory"]) == (cluster.SLIM, "64Mi")
    pods = json.loads(run("kubectl get --raw /api/v1/nodes/node/proxy/stats/summary"))["pods"]
    used = [one["memory"]["workingSetBytes"] for pod in pods for one in pod["containers"] if one["name"] == "pilotfish" and "memory" in one]
    print("working sets in MiB:", [round(size / 2**20, 1) for size in used])
    assert used and max(used) <= 64 * 2**20


def test_an_uninstall_stops_while_pods_have_agents(shell):
    done = attempt(f"helm uninstall pilotfish --namespace pilotfish {TIMEOUT}")
    assert done.returncode != 0, done.stdout
    log = run("kubectl --namespace pilotfish logs job/pilotfish-uninstall-check")
    assert "office/web" in log and "shop/orders" in log
    run(log.split("`")[1])
    run("helm upgrade pilotfish charts/pilotfish --namespace pilotfish --reuse-values --wait")
    assert_check_passes()
    assert_traffic_goes_on()


def test_the_check_fails_while_a_caller_is_denied(shell):
    run("kubectl annotate namespace shop pilotfish.io/allow-callers=/ns/shop/*,/ns/office/sa/report,/ns/office/sa/wbe")
    denial = "denies spiffe://cluster.local/ns/office/sa/web on port 8080"
    wait_until(lambda: (found := pilotfish("check --kubernetes"))[0] == 1 and denial in found[1], "the denial", WAIT_S)
    run("kubectl annotate namespace shop pilotfish.io/allow-callers=/ns/shop/*,/ns/office/* --overwrite")
    wait_until(lambda: pilotfish("check --kubernetes")[0] == 0, "the check to pass again", WAIT_S)


def test_an_uninstall_goes_through_once_the_agents_are_gone(shell):
    run(f"kubectl delete namespace shop office {TIMEOUT}")
    eventually("test -z $(kubectl --namespace pilotfish get configmaps --selector pilotfish.io/record-of --output name)")
    run(f"helm uninstall pilotfish --namespace pilotfish {TIMEOUT}")
    assert run("helm list --all-namespaces --short") == ""
