"""The TypeScript SDK waits for a lock for longer than one request may last."""

import shutil

import pytest

from tests.across.integration.typescript.test_typescript_sdk import node, script
from tests.harness.access import STATE
from tests.harness.agent import AgentProcess

SCRIPT = """
    const first = new Sidecar({ timeout_s: 60 }), second = new Sidecar({ timeout_s: 60 });
    const grant = second.leases.grant.bind(second.leases);
    let attempts = 0;
    second.leases.grant = (...options) => (attempts++, grant(...options));
    const held = await first.lock("turn").acquire();
    let isReleased = false;
    const waiter = second.lock("turn").run(({ token }) => isReleased && token > held.token);
    while (attempts < 4) await first.lock("other").run(() => held.check());
    await assert.rejects(second.lock("turn", { wait_s: 1 }).acquire(), { name: /Locked|WaitOver/ });
    isReleased = true;
    await held.release();
    assert.equal(await waiter, true);
    assert.equal(await first.lock("turn").holder(), null);
    await Promise.all([first.close(), second.close()]);
"""


@pytest.mark.slow
def test_waiting_for_a_lock_outlasts_the_longest_request(application, tmp_path):
    modules = shutil.copytree(application / "node_modules", tmp_path / "node_modules")
    (locks,) = modules.glob("pilotfish-sdk/**/locks.js")
    source = locks.read_text()
    assert "WAIT_S_MAX = 3600" in source
    locks.write_text(source.replace("WAIT_S_MAX = 3600", "WAIT_S_MAX = 0.2"))
    with AgentProcess(STATE) as agent:
        node(tmp_path, *script(SCRIPT), PILOTFISH_API=agent.addresses["api"][0])
