"""A TypeScript client with many replies sends their later tokens on a common beat."""

from tests.across.integration.typescript.test_typescript_sdk import node, script

SCRIPT = """
    const { TokenBatches } = await import("./node_modules/pilotfish-sdk/dist/token_batches.js");
    const sizes = [];
    const json = async ({ body }) => {
        const { replies } = JSON.parse(new TextDecoder().decode(body));
        sizes.push(replies.length);
        return { accepted: replies.map(() => true) };
    };
    const batches = new TokenBatches({ json });
    const first = () => batches.offer({ offset: 0, text: "First" }, { id: "new" });
    const later = (count) => Promise.all(Array.from({ length: count }, () => batches.offer({ offset: 1, text: "a" }, { id: "old" })));
    await later(7);
    assert.equal(await first(), true);
    await later(8);
    assert.equal(await first(), false);
    assert.equal(await batches.offer({ offset: 0, text: "", parts_offset: 3 }, { id: "reasoning" }), true);
    assert.deepEqual(sizes, [7, 1, 8, 1]);
"""


def test_in_a_crowd_only_first_tokens_get_requests_of_their_own(application):
    node(application, *script(SCRIPT))
