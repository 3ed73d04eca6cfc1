"""The TypeScript SDK paces a burst by itself."""

from tests.across.integration.typescript.test_typescript_sdk import node, script

SCRIPT = """
    const { createServer } = await import("node:http");
    const held = [];
    let isHolding = true, onHeld;
    const full = new Promise((resolve) => (onHeld = resolve));
    const server = createServer((request, response) => {
        const respond = () => response.end("{}");
        request.resume().on("end", () => {
            if (!isHolding || !request.url.includes("large")) return respond();
            if (held.push(respond) === 16) onHeld();
        });
    });
    await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
    const sidecar = new Sidecar({ api: `127.0.0.1:${server.address().port}`, timeout_s: 120 });
    const put = (id, text, options) => sidecar.documents.document("c", id).put({ text }, options);
    const text = "x".repeat(100_000);
    const burst = Promise.all(Array.from({ length: 50 }, () => put("large", text)));
    await full;
    await put("small", "x");
    await assert.rejects(put("large", text, { timeout_s: 0.2 }), { name: "Unavailable", code: "busy" });
    assert.equal(held.length, 16);
    isHolding = false;
    for (const respond of held) respond();
    await burst;
    await sidecar.close();
    server.close();
"""


def test_large_requests_take_turns_and_small_ones_pass(application):
    node(application, *script(SCRIPT))
