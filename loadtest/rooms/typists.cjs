// One stock y-websocket client types to many. Prints "ready", waits for a line, types, and prints the delivery latency.
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const WebSocket = require("ws");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");

const SENTENCE = "The innkeeper looks up as the door opens. ";
process.setMaxListeners(0);

async function until(condition) {
  for (const deadline = Date.now() + 60_000; !condition(); await sleep(5)) {
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${condition}`);
  }
}

async function main({ url, room, readers, rate, seconds }) {
  const options = { disableBc: true, WebSocketPolyfill: WebSocket };
  const clients = Array.from({ length: readers + 1 }, () => new WebsocketProvider(url, room, new Y.Doc(), options));
  await until(() => clients.every((client) => client.synced));
  await sleep(500);
  console.log("ready");
  await once(process.stdin, "data");

  const [text, ...copies] = clients.map((client) => client.doc.getText("text"));
  const typedAt = [], delays = [];
  copies[0].observe(() => {
    while (delays.length < Y.getState(copies[0].doc.store, text.doc.clientID)) delays.push(performance.now() - typedAt[delays.length]);
  });
  const start = performance.now();
  for (let key = 0; key < rate * seconds; key++) {
    await sleep(Math.max(0, start + (key * 1000) / rate - performance.now()));
    if (key % 10 === 5) text.delete(text.length - 1, 1);
    else {
      typedAt.push(performance.now());
      text.insert(text.length, SENTENCE[key % SENTENCE.length]);
    }
  }
  const achieved = (rate * seconds * 1000) / (performance.now() - start);
  await until(() => copies.every((copy) => copy.toString() === text.toString()));
  await sleep(300); // includes the agent's last save
  console.log(JSON.stringify({ rate: achieved, delay_ms: delays.sort((a, b) => a - b)[delays.length >> 1] }));
  await once(process.stdin, "end");
  process.exit();
}

main(JSON.parse(process.argv[2]));
