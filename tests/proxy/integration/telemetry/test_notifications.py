"""Real faults reach receivers through Prometheus and Alertmanager, as the chart and Compose configure them."""

import json
import os
import re
import shutil
import socketserver
import subprocess
import threading
import time
import urllib.request
from contextlib import ExitStack, contextmanager
from email import message_from_bytes

import httpx
import pytest
import yaml

from agent.cli.monitoring.budget import Objective
from agent.cli.monitoring.rules import rules
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.kubernetes.chart import CHART, rendered
from tests.harness.net.addresses import loopback_address
from tests.harness.programs import require_program
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow
FASTER = 60.0
NOTIFIED_S = 180.0


class Mail(socketserver.StreamRequestHandler):
    """As much of SMTP as one message needs."""

    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                message = message_from_bytes(b"".join(iter(self.rfile.readline, b".\r\n")))
                self.server.subjects.append(message["Subject"])
            self.wfile.write(b"221 bye\r\n" if line.startswith(b"QUIT") else b"250 ok\r\n")


@contextmanager
def mail_server():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Mail) as server:
        server.daemon_threads, server.subjects = True, []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextmanager
def alertmanager(folder, *options, wrapper=(), **environment):
    address = f"{loopback_address()}:9093"
    command = [*wrapper, require_program("prometheus-alertmanager"), f"--web.listen-address={address}", "--cluster.listen-address="]
    command += [f"--storage.path={folder}/alertmanager", *options]
    with subprocess.Popen(command, env={"PATH": os.defpath, "TMPDIR": str(folder), **environment}) as process:
        try:
            yield address
        finally:
            process.terminate()


def snake_case(fields):
    return {re.sub("(?<=[a-z])(?=[A-Z])", "_", name).lower(): value for name, value in fields.items()}


def as_the_operator_converts(resource, slack_url):
    """The operator adds a matcher for the resource's namespace, and reads the Secret."""
    (receiver,) = map(snake_case, resource["spec"]["receivers"])
    for kind in ("webhook_configs", "slack_configs", "email_configs"):
        receiver[kind] = list(map(snake_case, receiver[kind]))
    assert receiver["slack_configs"][0]["api_url"] == {"name": "alerts", "key": "url"}
    receiver["slack_configs"][0]["api_url"] = slack_url
    route = snake_case(resource["spec"]["route"]) | {"group_wait": "1s", "group_interval": "1s"}
    route["matchers"] = [f'{one["name"]}{one["matchType"]}"{one["value"]}"' for one in route["matchers"]]
    route["matchers"].append(f'namespace="{resource["metadata"]["namespace"]}"')
    return {"route": {"receiver": "nobody", "routes": [route]}, "receivers": [{"name": "nobody"}, receiver]}


def posted(receiver):
    return [json.loads(request.body) for request in list(receiver.requests)]


def notified(webhook, status="firing"):
    alerts = (alert for body in posted(webhook) for alert in body["alerts"] if alert["status"] == status)
    return {(alert["labels"]["alertname"], alert["labels"].get("service")) for alert in alerts}


def slow_response(request):
    time.sleep(0.03)
    return response()


def test_chart_notifies_of_errors_latency_and_denials(tmp_path):
    require_program("prometheus")
    with ExitStack() as stack:
        webhook, slack = stack.enter_context(Upstream()), stack.enter_context(Upstream())
        mail = stack.enter_context(mail_server())
        chart = shutil.copytree(CHART, tmp_path / "chart")
        (chart / "files/rules/pilotfish.yaml").write_text(yaml.safe_dump(rules(Objective(), faster=FASTER)))
        email = {"to": "ops@example.com", "smarthost": f"127.0.0.1:{mail.server_address[1]}", "requireTLS": False}
        monitoring = {
            "rules": True,
            "objectives": {"chat": {"latency": "25ms"}, "patient": {"latency": "30s"}, "shop": {"availability": 99.99}},
            "notify": {"webhook": f"http://{webhook.address}/", "slackSecret": "alerts", "email": email},
        }
        objects = rendered({"monitoring": monitoring}, folder=chart)
        groups = [group for one in objects if one["kind"] == "PrometheusRule" for group in one["spec"]["groups"]]
        (routing,) = (one for one in objects if one["kind"] == "AlertmanagerConfig")
        (tmp_path / "routing.yaml").write_text(yaml.safe_dump(as_the_operator_converts(routing, f"http://{slack.address}/")))
        address = stack.enter_context(alertmanager(tmp_path, f"--config.file={tmp_path}/routing.yaml"))

        slow, failing = stack.enter_context(Upstream(slow_response)), stack.enter_context(Upstream(response(status=500)))
        upstreams = {"chat": slow, "patient": slow, "shop": failing}
        services = {name: {"hosts": [name], "endpoints": [upstream.address]} for name, upstream in upstreams.items()}
        agent = stack.enter_context(AgentProcess({"services": services, "access": {"anonymous": "viewer"}}))
        stack.enter_context(prometheus(tmp_path, [agent], {"groups": groups}, alertmanagers=[address]))
        client = stack.enter_context(httpx.Client(trust_env=False, timeout=BOUND_S))
        expected = {("PilotfishLatencyBudgetBurnFast", "chat"), ("PilotfishErrorBudgetBurnFast", "shop"), ("PilotfishAccessDenied", None)}

        def is_notified():
            for name in services:
                client.get(agent.url, headers={"Host": name})
            assert agent.call("/reload", {}, "POST")[0] in (401, 403)
            return expected <= notified(webhook)

        wait_until(is_notified, "the notifications", NOTIFIED_S, interval_s=0.1)
        assert not any("Budget" in name for name, service in notified(webhook) if service == "patient")
        wait_until(lambda: "Calls to chat are burning their latency budget" in str(posted(slack)), "the Slack message")
        wait_until(lambda: "PilotfishErrorBudgetBurnFast" in str(mail.subjects), "the email")
        wait_until(lambda: ("PilotfishAccessDenied", None) in notified(webhook, "resolved"), "the end of the alert")


def test_compose_notifies_of_a_dead_agent(tmp_path):
    require_program("prometheus")
    with Upstream() as webhook, Upstream() as slack, AgentProcess({}) as agent:
        urls = {"ALERT_WEBHOOK_URL": f"http://{webhook.address}/it's?a=1&b=2", "ALERT_SLACK_URL": f"http://{slack.address}/"}
        with (
            alertmanager(tmp_path, wrapper=("sh", ROOT / "docker/alertmanager/start.sh"), **urls) as address,
            prometheus(tmp_path, [agent], rules(Objective(), faster=FASTER), alertmanagers=[address]),
        ):
            agent.kill()
            wait_until(lambda: ("PilotfishAgentDown", None) in notified(webhook), "the notification", NOTIFIED_S)
            wait_until(lambda: "is down" in str(posted(slack)), "the Slack message")


def test_compose_alertmanager_starts_without_receivers(tmp_path):
    with alertmanager(tmp_path, wrapper=("sh", ROOT / "docker/alertmanager/start.sh")) as address:
        wait_until(lambda: urllib.request.urlopen(f"http://{address}/-/ready", timeout=BOUND_S).read(), "Alertmanager")
