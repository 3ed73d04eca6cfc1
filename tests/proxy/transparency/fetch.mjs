// Reads {url, proxy, calls} from stdin, makes the calls with fetch, and prints one outcome per call (null if it failed).
import { createHash } from "node:crypto";
import { connect } from "node:net";
import { json } from "node:stream/consumers";

const { url, proxy, calls } = await json(process.stdin);
let dispatcher;
if (proxy) {
  // Redirect fetch's connections, as interception does.
  await fetch("data:,");
  const Agent = globalThis[Symbol.for("undici.globalDispatcher.2")].constructor;
  const { hostname, port } = new URL(proxy);
  dispatcher = new Agent({
    connect(_, done) {
      const socket = connect({ port, host: hostname, noDelay: true }, () => done(null, socket));
    },
  });
}

const outcomes = [];
for (const { method, target, headers, upload, chunked } of calls) {
  const data = upload ? Buffer.alloc(upload, "0123456789") : undefined;
  const body = chunked ? new Blob([data]).stream() : data;
  try {
    const response = await fetch(url + target, { method, headers, body, dispatcher, duplex: "half", redirect: "manual" });
    const digest = createHash("sha256").update(Buffer.from(await response.arrayBuffer())).digest("hex");
    outcomes.push([response.status, [...response.headers], digest]);
  } catch (error) {
    console.error(target, error);
    outcomes.push(null);
  }
}
process.stdout.write(JSON.stringify(outcomes), () => process.exit());
