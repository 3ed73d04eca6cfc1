// Evaluates one JSON-encoded script per input line, with the stock Yjs packages in scope.
import readline from "node:readline";
import * as prng from "lib0/prng";
import WebSocket from "ws";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

process.setMaxListeners(0);
const providers = [];

function join(address, room, params = {}) {
  // Without disableBc, clients in one process would sync with each other directly.
  const options = { params, disableBc: true, WebSocketPolyfill: WebSocket };
  const provider = new WebsocketProvider(`ws://${address}/v1/rooms`, room, new Y.Doc(), options);
  providers.push(provider);
  const client = { provider, doc: provider.doc, text: provider.doc.getText("text"), awareness: provider.awareness, closes: [] };
  client.names = () => [...provider.awareness.getStates().values()].flatMap((state) => state.name ?? []).sort();
  provider.on("connection-close", (event) => client.closes.push(event?.code));
  return client;
}

function leaveAll() {
  for (const provider of providers.splice(0)) {
    provider.destroy();
    provider.doc.destroy();
  }
}

// The document that these hex-encoded updates produce.
function load(updates) {
  const doc = new Y.Doc();
  for (const update of updates) Y.applyUpdate(doc, Buffer.from(update, "hex"));
  return doc;
}

function content(updates) {
  const doc = load(updates);
  return [doc.getText("text").toDelta(), doc.getMap("map").toJSON(), doc.getArray("array").toJSON(), doc.getXmlFragment("xml").toString()];
}

// The same in the form of the agent's JSON.
function plain(updates) {
  const doc = load(updates);
  const xml = (node) => (node.nodeName ? { tag: node.nodeName, attributes: node.getAttributes(), children: node.toArray().map(xml) } : text(node));
  const text = (node) => node.toDelta().map(({ insert }) => (typeof insert === "string" ? insert : "")).join("");
  const array = doc.getArray("array").toJSON().map((value) => (value instanceof Uint8Array ? Buffer.from(value).toString("base64") : value));
  return { text: text(doc.getText("text")), map: doc.getMap("map").toJSON(), array, xml: doc.getXmlFragment("xml").toArray().map(xml) };
}

// Concurrent edits of every shared type by three clients. Text edits also split surrogate pairs.
function randomUpdates(seed, count) {
  const random = prng.create(seed);
  const upTo = (most) => prng.int32(random, 0, most);
  const updates = [];
  const docs = [1, 200, 4000000000].map((clientID) => Object.assign(new Y.Doc(), { clientID }));
  for (const doc of docs) doc.on("update", (update, origin) => origin === "sync" || updates.push(Buffer.from(update).toString("hex")));
  while (updates.length < count) {
    const doc = prng.oneOf(random, docs);
    const text = doc.getText("text"), map = doc.getMap("map"), array = doc.getArray("array"), xml = doc.getXmlFragment("xml");
    prng.oneOf(random, [
      () => text.insert(upTo(text.length), prng.oneOf(random, ["ab", "é", "😀", "x🐉😀y"])),
      () => text.length && text.delete(upTo(text.length - 1), 1),
      () => text.insertEmbed(upTo(text.length), { image: "a.png" }),
      () => map.set(`nested${upTo(1)}`, new Y.Map([["list", Y.Array.from([1, 2])]])),
      () => map.get("nested0")?.get("list").push([upTo(9)]),
      () => array.insert(upTo(array.length), [-7, 0.1, 2 ** 40, null, { deep: [true, "😀"] }, new Uint8Array([1])]),
      () => array.length && array.delete(upTo(array.length - 1)),
      () => {
        const paragraph = new Y.XmlElement("p");
        xml.insert(upTo(xml.length), [paragraph]);
        paragraph.setAttribute("class", "line");
        paragraph.push([new Y.XmlText("bold text")]);
        paragraph.get(0).format(0, 4, { b: {} });
      },
      () => Y.applyUpdate(doc, Y.encodeStateAsUpdate(prng.oneOf(random, docs)), "sync"),
    ])();
  }
  return updates;
}

Object.assign(globalThis, { Y, join, leaveAll, load, content, plain, randomUpdates });
for await (const line of readline.createInterface({ input: process.stdin })) {
  try {
    console.log(JSON.stringify({ value: (await (0, eval)(JSON.parse(line))) ?? null }));
  } catch (error) {
    console.log(JSON.stringify({ error: String(error.stack) }));
  }
}
process.exit();
