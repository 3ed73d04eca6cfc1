import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { after, test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import { AccessDenied, CompareFailed, InvalidRequest, NotFound, NotOwner, Sidecar, Update, WaitOver, orderedParts } from "pilotfish-sdk";
import { UserClient } from "pilotfish-sdk/browser";

const sidecar = new Sidecar({ timeout_s: 60 });
const { documents } = sidecar;
after(() => sidecar.close());

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

test("documents are written whole, patched and updated with conditions", async () => {
  const hero = documents.document<{ name: string; stats: { level: number; luck?: number } }>("heroes", "ann/龍 1");
  assert.equal(await hero.get(), null);
  await hero.put({ name: "Ann", stats: { level: 1, luck: 3 } }, { if_absent: true, ttl_s: 3600 });
  const first = await hero.get();
  await hero.patch({ stats: { level: 2, luck: null } }, { if_match: first?.etag, ttl_s: Infinity });
  const second = await hero.get();
  assert.deepEqual([second?.value, Boolean(first?.expires_at), second?.expires_at], [{ name: "Ann", stats: { level: 2 } }, true, undefined]);
  await assert.rejects(hero.delete({ if_match: first?.etag }), CompareFailed);
  // @ts-expect-error: the fields are typed
  await assert.rejects(hero.patch({ stats: { level: NaN }, nmae: "Ann" }), TypeError);

  const wallet = documents.document("wallets", "ann");
  const purchase = new Update().require("gold", { at_least: 7 }).increment("gold", -7).add("items", "sword");
  await wallet.update(new Update().increment("gold", 10).spliceText("note", { insert: "🐉!" }).spliceText("note", { index: 1, delete: 1 }));
  await wallet.update(purchase);
  await assert.rejects(wallet.update(purchase), CompareFailed);
  assert.deepEqual((await wallet.get())?.value, { gold: 3, items: ["sword"], note: "🐉" });
  assert.throws(() => documents.document("a/b", "c"), InvalidRequest);
});

test("scans and queries cross pages", async () => {
  await Promise.all(Array.from({ length: 120 }, (_, score) => documents.document("scores", `s/${score}`).put({ score })));
  for (let number = 0; number < 6; number++) await documents.document("long", `${number}`).put({ text: "x".repeat(1_000_000) });
  assert.equal((await all(documents.scan("long"))).length, 6);
  await documents.document("scores", "s/0").delete();
  assert.equal(new Set((await all(documents.scan("scores", { prefix: "s/" }))).map(({ id }) => id)).size, 119);
  const best = await all(documents.query<{ score: number }>("scores", { where: { score: { gte: 5 } }, descending: true, limit: 110 }));
  assert.deepEqual([best.length, best[0].value.score, best[109].value.score], [110, 119, 10]);
});

test("a document watch resumes from its cursor", async () => {
  const door = documents.document("doors", "front");
  await door.put({ open: false });
  const [first] = [(await door.watch().next()).value];
  const watch = door.watch({ after: first?.cursor });
  const next = watch.next();
  await door.delete();
  assert.deepEqual([first?.value, (await next).value?.value], [{ open: false }, null]);
});

test("conversations, memories and erasure", async () => {
  const inn = sidecar.persona("inn");
  const question = await inn.addMessage("cy/1", "cy", "Ale?");
  const watch = inn.watch("cy/1");
  assert.equal((await watch.next()).value?.reset, true);
  const answer = await inn.addMessage("cy/1", "Innkeeper", "No.", { reply_to: question, user: "cy" });
  const alternative = await inn.addAlternative("cy/1", answer, "Innkeeper", "Yes.");
  const change = (await watch.next()).value;
  assert.deepEqual(change?.messages.map(({ content, selected }) => [content, selected]), [["Yes.", alternative]]);
  await inn.editMessage("cy/1", question, { content: "Mead?" });
  assert.deepEqual((await inn.history("cy/1", { before: answer })).map(({ content }) => content), ["Mead?"]);
  await assert.rejects(inn.editMessage("cy/1", "missing", { content: "" }), NotFound);
  await inn.deleteMessage("cy/1", answer);
  await inn.setConversationMetadata("cy/1", { title: "Drinks" }, { user: "cy" });
  assert.deepEqual((await all(sidecar.conversations("cy"))).map((one) => [one.id, one.metadata, one.message_count]), [["cy/1", { title: "Drinks" }, 1]]);

  await inn.forget(await inn.remember("likes water", { user: "cy" }));
  await inn.remember("likes mead", { user: "cy", embedding: [1, 0] });
  await inn.feel({ joy: 0.5 });
  await inn.relate("cy", { trust: 0.25 });
  assert.deepEqual((await inn.recall({ user: "cy", embedding: [1, 0] })).map(({ content }) => content), ["likes mead"]);
  assert.deepEqual([await inn.emotions(), await inn.relationships({ user: "cy" })], [{ joy: 0.5 }, { cy: { trust: 0.25 } }]);
  assert.match(JSON.stringify((await documents.export("cy")).documents), /likes mead/);
  assert.equal((await documents.erase("cy", { wait_s: 50 })).complete, true);
  assert.deepEqual([await inn.history("cy/1"), await inn.recall({ user: "cy" })], [[], []]);
});

test("scenes take turns, and their watches end on deletion", async () => {
  const duel = sidecar.scene<{ move: string }>("duel");
  await duel.setTurns(["ann", "bob"], { turn_s: 3600 });
  const bobsTurn = duel.waitForTurn("bob");
  await assert.rejects(duel.act("bob", { move: "cheat" }), NotOwner);
  await duel.act("ann", { move: "lunge" });
  await duel.act("bob", { move: "parry" }, { turn: await bobsTurn });
  await assert.rejects(duel.waitForTurn("bob", { wait_s: 0.05 }), WaitOver);
  assert.deepEqual((await duel.history({ last: 2 })).map((event) => event.kind === "act" && event.data.move), ["lunge", "parry"]);
  const events = duel.events({ after: 2 });
  assert.equal((await events.next()).value?.author, "bob");
  await duel.delete();
  assert.equal((await events.next()).done, true);
});

test("a user client renews a rejected token once for all its calls", async () => {
  let issued = 0;
  const token = () => (issued++ ? sidecar.userToken("dee", { collections: { notes: "write" }, rooms: { hall: "read" } }) : "an.expired.token");
  const dee = new UserClient({ url: `http://${process.env.BROWSER_LISTENER}/`, token, timeout_s: 60 });
  await Promise.all(["dee", "dee/1"].map((id) => dee.documents.document("notes", id).put({ id })));
  assert.deepEqual([issued, (await all(dee.documents.scan("notes"))).map(({ value }) => value)], [2, [{ id: "dee/1" }]]);
  await assert.rejects(dee.documents.document("notes", "ann").get(), AccessDenied);
  await assert.rejects(dee.documents.document("notes", "..").get(), InvalidRequest);
  await assert.rejects(dee.rooms.token("hall", "write"), AccessDenied);
  assert.match(await dee.rooms.token("hall", "read"), /^ey/);
});

test("a user client outlasts an error page from the backend, and changes its user only when told to", async () => {
  let [user, issued] = ["gus", 0];
  const token = () => (issued++ ? sidecar.userToken(user, { memories: { sage: "write" }, conversations: { sage: "write" }, lore: true }) : "Bad Gateway");
  const client = new UserClient({ url: `http://${process.env.BROWSER_LISTENER}`, token, timeout_s: 60 });
  const sage = client.persona("sage");
  await sage.remember("of gus");
  await sage.remember("Goes hiking", { metadata: { kind: "hobby" } });
  assert.deepEqual((await sage.recall({ query: "hikes", lore: true })).map(({ metadata }) => metadata), [{ kind: "hobby" }]);
  assert.equal(await sage.forgetAll({ where: { kind: "hobby" } }), 1);
  user = "hal";
  client.forgetToken();
  assert.deepEqual(await sage.recall(), []);
  user = "ida";
  const switched = { name: "AccessDenied", code: "user_changed" };
  await assert.rejects(sage.history("ida/1"), switched);
  await assert.rejects(sage.remember("of hal"), switched);
  await assert.rejects(sage.recall(), switched);
  client.forgetToken();
  assert.deepEqual(await sage.recall(), []);
  const payload = { id: "m", role: "user", parts: [{ type: "text", text: "Hello" }] };
  await sage.addMessage("ida/1", "ida", null, { payload });
  assert.deepEqual((await sage.history("ida/1")).map((message) => [message.content, message.payload]), [["Hello", payload]]);
  await assert.rejects(sage.addMessage("ida/1", "ida", null, { payload: { ...payload, role: "system" } }), AccessDenied);
  await sage.patchConversationMetadata("ida/1", { title: "Hello" });
  assert.deepEqual((await all(sage.conversations())).map(({ metadata }) => metadata), [{ title: "Hello" }]);
});

test("a user client serves nothing of the former account, even with a valid token", async () => {
  let user = "kim";
  const token = () => sidecar.userToken(user, { collections: { notes: "write" } });
  const client = new UserClient({ url: `http://${process.env.BROWSER_LISTENER}`, token, timeout_s: 60 });
  const note = client.documents.document("notes", "kim");
  await note.put({ secret: 1 });
  const watch = note.watch();
  assert.deepEqual((await watch.next()).value?.value, { secret: 1 });
  const switched = { name: "AccessDenied", code: "user_changed" };
  const waiting = assert.rejects(watch.next(), switched);
  user = "lou";
  await assert.rejects(note.get(), switched);
  await assert.rejects(note.watch().next(), switched);
  await waiting;
  client.close();
});

test("values that JSON would lose are refused, and float arrays are embeddings", async () => {
  for (const lost of [new Map([[1, 2]]), new Set([1]), Promise.resolve(1), new Uint8Array(1)]) {
    await assert.rejects(documents.document("notes", "lost").put({ nested: [lost] }), TypeError);
  }
  const seer = sidecar.persona("seer");
  await seer.remember("north", { embedding: new Float32Array([0, 1]), lore: true });
  await seer.remember("east", { embedding: [1, 0], lore: true });
  await seer.remember("private", { embedding: [0.1, 1], user: "jo" });
  await assert.rejects(seer.remember("about nobody"), /lore=true/);
  assert.deepEqual((await seer.recall({ embedding: new Float64Array([0.1, 1]) })).map(({ content }) => content), ["north", "east"]);
});

test("a user deletes one alternative of a reply", async () => {
  const bard = sidecar.persona("bard");
  const reply = await bard.addMessage("fay/1", "Bard", "first");
  const second = await bard.addAlternative("fay/1", reply, "Bard", "second");
  const token = await sidecar.userToken("fay", { conversations: { bard: "write" } });
  await new UserClient({ url: `http://${process.env.BROWSER_LISTENER}`, token, timeout_s: 60 }).persona("bard").deleteAlternative("fay/1", reply, second);
  assert.deepEqual((await bard.history("fay/1")).map(({ content, alternatives }) => [content, alternatives?.length]), [["first", 1]]);
});

test("a page sees a streamed reply, and stops it", async () => {
  const token = await sidecar.userToken("dee", { conversations_by_prefix: { "": "write" }, name: "Dee" });
  const dee = new UserClient({ url: `http://${process.env.BROWSER_LISTENER}`, token, timeout_s: 60 });
  const [page, backend] = [dee.persona("bard"), sidecar.persona("bard")];
  const watch = page.watch("dee/1", { tokens: true });
  async function see(content: string, status?: string) {
    while (!(await watch.next()).value?.messages.some((one) => one.content === content && one.status === status));
  }
  const reply = await backend.streamMessage("dee/1", "bard", { user: "dee" });
  reply.write("A \ud83d"); // half of a pair waits for the other
  await see("A ", "streaming");
  reply.write("\udc09 ");
  await see("A 🐉 ", "streaming");
  const pieces = all(page.followMessage("dee/1", reply.id));
  reply.write("song");
  await see("A 🐉 song", "streaming");
  assert.equal(await page.stopMessage("dee/1", reply.id), "stopped");
  await see("A 🐉 song", "stopped");
  assert.deepEqual([(await pieces).join(""), await reply.finish(), reply.write("!")], ["A 🐉 song", "stopped", false]);
  const again = await backend.streamMessage("dee/1", "bard", { alternative_to: reply.id });
  const poem = "A" + "🐉".repeat(70_000); // a request's limit falls inside a pair
  again.write(poem);
  assert.equal(await again.finish({ metadata: { tokens: 2 } }), "complete");
  await see(poem);
  await watch.return();
  dee.close();
});

test("unwatched tokens stay with the writer until a reader or a stop needs them", async () => {
  const bard = sidecar.persona("quiet");
  const sent: string[] = [];
  const count = (message: unknown) => sent.push((message as { request: { method: string; path: string } }).request.method);
  async function writeSlowly(id: string) {
    const reply = await bard.streamMessage("hal/1", "quiet", { id });
    assert.ok(!reply.signal.aborted); // waiting for the end is not watching
    for (let token = 0; token < 30; token++) await new Promise((resolve) => setTimeout(resolve, reply.write("la ") ? 30 : 0));
    return reply;
  }
  const began = performance.now();
  subscribe("http.client.request.start", count);
  const read = await writeSlowly("read");
  unsubscribe("http.client.request.start", count);
  const posts = sent.filter((method) => method === "POST").length;
  assert.ok(posts >= 2 && posts <= 3 + (performance.now() - began) / 3000, `${posts} requests`);
  const pieces = bard.followMessage("hal/1", "read");
  assert.equal((await pieces.next()).value, read.text);
  await pieces.return();
  await read.finish();
  const stopped = await writeSlowly("stopped");
  assert.deepEqual([await bard.stopMessage("hal/1", "stopped"), await stopped.finish()], ["stopped", "stopped"]);
  assert.deepEqual((await bard.history("hal/1")).map(({ content }) => content), [read.text, stopped.text]);
});

test("parts, the abort signal, continuing and abandoned writers", async () => {
  const smith = sidecar.persona("smith");
  const ended = (signal: AbortSignal) => new Promise((resolve) => signal.addEventListener("abort", resolve));
  const call = { type: "tool_call", id: "c1", name: "buy" };
  const reply = await smith.streamMessage("gil/1", "smith");
  for (const piece of ["Hm \ud83d", "\udc09", "!"]) reply.writeReasoning(piece);
  reply.write("🐉");
  reply.writePart(call);
  const expected = [{ type: "reasoning", text: "Hm 🐉!" }, { type: "text", text: "🐉" }, call];
  for await (const { messages } of smith.watch("gil/1", { tokens: true })) {
    if (messages[0]?.parts?.length !== 2) continue;
    assert.deepEqual(orderedParts(messages[0]), expected);
    break;
  }
  await Promise.all([ended(reply.signal), smith.stopMessage("gil/1", reply.id)]);
  assert.equal(reply.writePart({ type: "tool_result" }), false);
  assert.equal(await reply.finish({ metadata: { tokens: 3 } }), "stopped");

  const more = await smith.continueMessage("gil/1", reply.id, { idle_timeout_s: 0.05 });
  more.write("Yours");
  await ended(more.signal);

  setFlagsFromString("--expose-gc");
  const collector = setInterval(runInNewContext("gc") as () => void, 200);
  await smith.streamMessage("gil/1", "smith", { alternative_to: reply.id }).then((dropped) => ended(dropped.signal));
  clearInterval(collector);

  const stored = (await smith.popMessage("gil/1"))!;
  assert.deepEqual(orderedParts(stored), [...expected, { type: "tool_result" }, { type: "text", text: "Yours" }]);
  assert.deepEqual([stored.status, stored.metadata, await smith.popMessage("gil/1")], ["interrupted", { tokens: 3 }, null]);
});

test("imports, branches, recent chats and search", async () => {
  const poet = sidecar.persona("poet");
  const old = Array.from({ length: 210 }, (_, number) => ({ id: `m${number}`, author: "flo", content: `line ${number}`, time: number }));
  assert.deepEqual([await poet.importMessages("flo/1", old, { user: "flo" }), await poet.importMessages("flo/1", old)], [210, 0]);
  await poet.addAlternative("flo/1", "m1", "flo", "Two dragons", { branch: true });
  assert.deepEqual((await poet.history("flo/1", { oldest: true })).map(({ content }) => content), ["line 0", "Two dragons"]);
  assert.deepEqual((await poet.history("flo/1", { after: "m208", all_branches: true })).map(({ time }) => time), [209]);
  assert.deepEqual([(await poet.message("flo/1", "m7"))?.time, await poet.message("flo/1", "none")], [7, null]);
  await sidecar.persona("inn").addMessage("flo/1", "flo", "Hello");
  assert.deepEqual((await all(sidecar.recentConversations("flo"))).map(({ persona }) => persona), ["inn", "poet"]);
  assert.deepEqual((await sidecar.searchMessages("flo", "dragon")).map(({ message }) => message.id), ["m1"]);
});
