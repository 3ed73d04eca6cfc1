"""The browser SDK goes straight to its user's cell."""

import pytest

from tests.across.integration.typescript.test_typescript_sdk import node
from tests.harness.documents.cells import Cells

SCRIPT = """
    import assert from "node:assert/strict";
    import { Sidecar } from "pilotfish-sdk";
    import { UserClient } from "pilotfish-sdk/browser";
    const { EU, US } = process.env;
    const sidecar = new Sidecar({ timeout_s: 60 });
    assert.equal(await sidecar.placeUser("zoë", { region: "us" }), "us");
    const token = await sidecar.userToken("zoë", { conversations: { mira: "write" } });

    const realFetch = fetch;
    let lastHost = "";
    let blocked = "";
    globalThis.fetch = async (url, init) => {
      const { host, pathname } = new URL(url);
      if (host === blocked) throw new TypeError("fetch failed");
      if (pathname.endsWith("/messages")) lastHost = host;
      return realFetch(url, init);
    };
    const page = new UserClient({ url: `http://${EU}`, token, timeout_s: 60 });
    await page.persona("mira").addMessage("zoë/1", "zoë", "Hello");
    assert.equal(lastHost, EU);
    while (lastHost !== US) assert.equal((await page.persona("mira").history("zoë/1")).length, 1);
    blocked = US;
    assert.equal((await page.persona("mira").history("zoë/1")).length, 1);
    assert.equal(lastHost, EU);
    page.close();
    await sidecar.close();
"""


@pytest.mark.slow
def test_page_switches_to_its_cell_and_back_if_that_fails(application, tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        addresses = {"PILOTFISH_API": cells.api("eu"), "EU": cells.browser("eu"), "US": cells.browser("us")}
        node(application, "--input-type=module", "--eval", SCRIPT, **addresses)
