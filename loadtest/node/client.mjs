// Load for `python -m loadtest mtls`. Usage: node client.mjs grpc|events|websocket PATH PORT CONCURRENCY SECONDS
// Prints the number of completed operations after a warm-up and at the end. Any failure ends the process with an error.
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import { grpcMessage } from "./grpc.mjs";

const [kind, path, ...numbers] = process.argv.slice(2);
const [port, concurrency, seconds] = numbers.map(Number);
const WARM_UP_MS = 500;
const target = { host: "127.0.0.1", port, path, agent: false };
let completed = 0;

async function grpcCalls(session) {
  const request = grpcMessage(256);
  for (;;) {
    const ids = randomBytes(24).toString("hex");
    const call = session.request({
      ":method": "POST",
      ":path": path,
      "content-type": "application/grpc",
      te: "trailers",
      "user-agent": "loadtest/1.0",
      "grpc-timeout": `${30_000_000 - (completed % 1000)}u`,
      authorization: `Bearer ${"k".repeat(200)}`,
      traceparent: `00-${ids.slice(0, 32)}-${ids.slice(32)}-01`,
      "x-request-id": randomUUID(),
    });
    let status;
    call.on("trailers", (trailers) => (status = trailers["grpc-status"]));
    await once(call.resume().end(request), "close");
    if (status !== "0") throw new Error(`grpc-status ${status}`);
    completed++;
  }
}

async function events() {
  const [response] = await once(http.get(target), "response");
  if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}`);
  response.on("data", (data) => (completed += data.toString().split("\n\n").length - 1));
}

async function websockets() {
  for (;;) {
    const request = http.get({ ...target, headers: { connection: "upgrade", upgrade: "websocket" } }, (response) => {
      throw new Error(`status ${response.statusCode}`);
    });
    const [, socket] = await once(request, "upgrade");
    await once(socket.resume().end(), "close");
    completed++;
  }
}

let worker = { events, websocket: websockets }[kind];
if (kind === "grpc") {
  const session = http2.connect(`http://127.0.0.1:${port}`, { settings: { initialWindowSize: 4 << 20 } });
  await once(session, "connect");
  session.setLocalWindowSize(32 << 20);
  worker = () => grpcCalls(session);
}
const workers = Array.from({ length: concurrency }, worker);
if (kind === "events") await Promise.all(workers);
setTimeout(() => console.log(completed), WARM_UP_MS);
setTimeout(() => process.stdout.write(`${completed}\n`), WARM_UP_MS + seconds * 1000);
