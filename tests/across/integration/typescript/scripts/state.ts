import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { AgentUnreachable, BYTES, Compacted, CompareFailed, InvalidRequest, LeaseLost, LockLost, Locked, Sidecar, TEXT } from "pilotfish-sdk";

const sidecar = new Sidecar({ timeout_s: 60 });
const { kv } = sidecar;
after(() => sidecar.close());

test("keys keep their names and bytes", async () => {
  for (const key of ["a/b c?d=%#+", "..", "\ufeff龍🐉", Uint8Array.of(255, 0)]) {
    const { version } = await kv.put(key, Uint8Array.of(254, 1));
    const item = await kv.get(key);
    assert.deepEqual([version, item?.key_bytes, item?.value], [1, Buffer.from(key), Buffer.of(254, 1)]);
    assert.deepEqual([await kv.delete(key), await kv.delete(key), await kv.get(key)], [true, false, null]);
  }
  await assert.rejects(kv.delete(""), InvalidRequest);
  await assert.rejects(kv.put("\ud800", "x"), InvalidRequest);
  await assert.rejects(kv.deleteRange({}), InvalidRequest);
});

test("conditions and transactions", async () => {
  const { revision } = await kv.put("gold", "10", { if_absent: true });
  await assert.rejects(kv.put("gold", "0", { if_absent: true }), CompareFailed);
  const result = await kv.txn({ if: [{ key: "gold", revision }], then: [{ put: { key: "gold", value: "7" } }] });
  assert.deepEqual([result.succeeded, (await kv.get("gold"))?.json<number>()], [true, 7]);
  await assert.rejects(kv.delete("gold", { if_revision: revision }), CompareFailed);
});

test("more concurrent writes than the session's window, then a scan of several pages", async () => {
  const keys = Array.from({ length: 520 }, (_, number) => `many/${String(number).padStart(3, "0")}`);
  await Promise.all(keys.map((key) => kv.put(key, "")));
  const found = [];
  for await (const item of kv.scan("many/")) found.push(item.key);
  assert.deepEqual(found, keys);
  assert.deepEqual([await kv.count({ start: "many/500", end: "many/510" }), await kv.deleteRange("many/")], [10, 520]);
});

test("a watch delivers changes in order and ends with its signal", async () => {
  const stop = new AbortController();
  const { revision } = await kv.put("w/1", "before");
  const watch = kv.watch("w/", { after: revision, signal: stop.signal });
  const first = watch.next();
  await kv.put("w/2", "two");
  await kv.delete("w/1");
  const events = [(await first).value, (await watch.next()).value].map((event) => [event?.kind, event?.item.key, event?.item.text]);
  assert.deepEqual(events, [["put", "w/2", "two"], ["delete", "w/1", ""]]);
  const waiting = watch.next();
  stop.abort();
  assert.equal((await waiting).done, true);
  await assert.rejects(kv.watch("w/", { after: revision + 1e9 }).next(), Compacted);
});

test("a lock excludes others, with growing fencing tokens", async () => {
  const tokens: number[] = [];
  let inside = 0;
  const enter = () =>
    sidecar.lock("turn", { ttl_s: 60 }).run(async (held) => {
      assert.equal(++inside, 1);
      tokens.push(held.token);
      assert.equal((await sidecar.lock("turn").holder())?.token, held.token);
      await assert.rejects(sidecar.lock("turn", { wait_s: 0 }).acquire(), Locked);
      inside--;
    });
  await Promise.all([enter(), enter(), enter()]);
  assert.ok(tokens[0] < tokens[1] && tokens[1] < tokens[2]);
  assert.equal(await sidecar.lock("turn").holder(), null);
});

test("a holder learns that its lock was revoked", async () => {
  const work = sidecar.lock("lost", { ttl_s: 6 }).run(async (held) => {
    const lost = once(held.signal, "abort");
    await fetch(`http://${process.env.PILOTFISH_API}/v1/leases/${held.lease.id}`, { method: "DELETE" });
    await lost;
  });
  await assert.rejects(work, LockLost);
});

test("work ends with LockLost if its lease was revoked since the last renewal", async () => {
  const work = sidecar.lock("revoked", { ttl_s: 600 }).run(async (held) => {
    await fetch(`http://${process.env.PILOTFISH_API}/v1/leases/${held.lease.id}`, { method: "DELETE" });
  });
  await assert.rejects(work, LockLost);
});

test("a waiter whose lease is lost enters with a new one", async () => {
  const other = new Sidecar({ timeout_s: 60 });
  const first = await sidecar.lock("again", { ttl_s: 60 }).acquire();
  const grant = other.leases.grant.bind(other.leases);
  const leases: number[] = [];
  other.leases.grant = async (...options) => {
    const lease = await grant(...options);
    if (leases.push(lease.id) === 1) Object.defineProperty(lease, "signal", { value: AbortSignal.abort(new LeaseLost("lost")) });
    return lease;
  };
  const waiting = other.lock("again", { ttl_s: 60 }).acquire();
  await first.release();
  assert.equal((await waiting).lease.id, leases[1]);
  await other.close();
});

test("closing a client releases its locks and ends its watches", async () => {
  const other = new Sidecar({ timeout_s: 60 });
  await other.lock("closing", { ttl_s: 30 }).acquire();
  const waiting = other.kv.watch("nothing/").next();
  await other.close();
  assert.equal((await waiting).done, true);
  await sidecar.lock("closing", { wait_s: 60 }).run(() => {});
  await assert.rejects(other.kv.get("a"), { code: "closed" });
});

test("objects", async () => {
  const profiles = sidecar.objects.namespace<{ name: string }>("profiles");
  const { version } = await profiles.put("ann", { name: "Ann" }, { tags: ["people"], ttl_s: 600 });
  const found = await profiles.get("ann");
  assert.deepEqual([found?.value, found?.version, found?.layer], [{ name: "Ann" }, version, "l1"]);
  await profiles.put("ann", { name: "Anne" }, { if_version: version, tags: ["people"] });
  await assert.rejects(profiles.put("ann", { name: "A" }, { if_version: version }), CompareFailed);
  assert.deepEqual([await profiles.purge({ tag: "people" }), await profiles.get("ann")], [1, null]);
  await sidecar.objects.namespace("raw", TEXT).put("k", "é");
  assert.deepEqual((await sidecar.objects.namespace("raw", BYTES).get("k"))?.value, Buffer.from("é"));
  await sidecar.objects.namespace("raw").delete("k");
  assert.equal(await sidecar.objects.namespace("raw").get("k"), null);
  await assert.rejects(sidecar.objects.namespace("raw").put("k", NaN), TypeError);
});

test("concurrent misses load once, and a failed load frees the fill lease", async () => {
  const cards = sidecar.objects.namespace<number>("cards");
  const options = { timeout_s: 60, wait_s: 30, lease_s: 60 };
  let loads = 0;
  const load = async () => (await sleep(20), ++loads);
  await assert.rejects(cards.getOrLoad("k", () => Promise.reject(new RangeError()), options), RangeError);
  assert.deepEqual(await Promise.all([1, 2, 3].map(() => cards.getOrLoad("k", load, options))), [1, 1, 1]);
  assert.equal(await cards.getOrLoad("absent", () => null, options), null);
  assert.equal(await cards.getOrLoad("absent", load, options), null);
});

test("fresh loads instead of returning a stale value", async () => {
  const cards = sidecar.objects.namespace<string>("cards");
  const options = { timeout_s: 60, lease_s: 60, ttl_s: 600, fresh: true };
  await cards.put("stale", "old", { timeout_s: 60, ttl_s: 0, stale_s: 600 });
  assert.equal((await cards.get("stale", { timeout_s: 60 }))?.value, "old");
  assert.equal(await cards.getOrLoad("stale", () => "new", options), "new");
  assert.equal(await cards.getOrLoad("stale", () => "loaded twice", options), "new");
});

test("without an agent, calls fail and loaders still run", async () => {
  const alone = new Sidecar({ api: `unix:${process.cwd()}/missing.sock`, timeout_s: 0.1 });
  await assert.rejects(alone.kv.put("a", "b"), AgentUnreachable);
  assert.equal(await alone.objects.namespace("cards").getOrLoad("k", () => 5), 5);
  assert.throws(() => new Sidecar({ api: "localhost" }), TypeError);
});
