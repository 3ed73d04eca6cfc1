"""The TypeScript SDK's conditions, retries and late watches."""

import pytest

from tests.across.integration.typescript.test_typescript_sdk import node, script
from tests.documents.integration.store.test_late_watches import KEPT, coupons  # noqa: F401
from tests.documents.integration.store.test_retries import balancer, settled
from tests.harness.documents.regions import DocumentRegions

pytestmark = pytest.mark.slow


def test_retry_at_a_replica_that_is_cut_off_is_unknown_and_undoes_nothing(application, tmp_path):
    code = """
        const sidecar = new Sidecar({ timeout_s: 3 });
        await assert.rejects(sidecar.documents.document("mottos", "ann").update(new Update().set("text", "old")), sdk.OutcomeUnknown);
        await sidecar.close();
    """
    with DocumentRegions(tmp_path, "eu", "eu-2", drain={"delay": "0s"}) as region:
        region.cut()
        later = region.client("eu").documents.document("mottos", "ann")
        with balancer(region.api("eu"), region.api("eu-2"), lambda: later.put({"text": "new"})) as address:
            node(application, *script(code), PILOTFISH_API=address)
        region.heal()
        assert settled(region, "ann").value == {"text": "new"}


def test_late_watch_resets_and_starts_again(application, coupons):  # noqa: F811
    code = """
        const sidecar = new Sidecar({ timeout_s: 30 });
        let left = Number(process.env.CHANGES);
        for await (const { id, reset } of sidecar.documents.watch("coupons", { after: process.env.CURSOR })) {
            console.log(reset ? "reset" : id);
            if (!--left) break;
        }
        await sidecar.close();
    """
    output = node(application, *script(code), PILOTFISH_API=coupons.api, CURSOR=coupons.cursor_of_all, CHANGES=str(1 + len(KEPT)))
    assert output.split() == ["reset", *KEPT]


def test_conditions_need_no_level(application, coupons):  # noqa: F811
    code = """
        const sidecar = new Sidecar({ timeout_s: 30 });
        const wallet = sidecar.documents.document("wallets", "ann");
        await wallet.put({ gold: 500 }, { if_absent: true });
        const buy = () => wallet.update(new Update().require("gold", { at_least: 500 }).increment("gold", -500));
        const results = await Promise.allSettled([buy(), buy(), buy()]);
        assert.equal(results.filter(({ reason }) => reason instanceof sdk.CompareFailed).length, 2);
        assert.deepEqual((await wallet.get()).value, { gold: 0 });
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=coupons.api)


def test_a_document_that_was_read_before_an_erasure_is_not_saved_again(application, coupons):  # noqa: F811
    code = """
        const sidecar = new Sidecar({ timeout_s: 30 });
        const profile = sidecar.documents.document("profiles", "bea");
        const job = sidecar.documents.document("facts", "bea", { started_at: Date.now() / 1000 - 1 });
        await profile.put({ street: "Elm" });
        const { value } = await profile.get();
        assert.ok((await sidecar.documents.erase("bea")).complete);
        await assert.rejects(profile.put(value), { code: "user_erased" });
        await assert.rejects(job.patch(value), { code: "user_erased" });
        await assert.rejects(sidecar.documents.document("profiles", "bea").put(value), { code: "user_erased" });
        assert.equal(await profile.get(), null);
        await sidecar.documents.readmit("bea");
        await profile.put({ back: true });
        await sidecar.close();
    """
    node(application, *script(code), PILOTFISH_API=coupons.api)
