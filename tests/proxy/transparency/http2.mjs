// `node http2.mjs serve FD` serves cleartext HTTP/2 only. `node http2.mjs call ADDRESS AUTHORITY` prints the outcome of each request.
import { createHash } from "node:crypto";
import http2 from "node:http2";

const [mode, ...args] = process.argv.slice(2);
const digest = (pieces) => createHash("sha1").update(Buffer.concat(pieces)).digest("hex");

function serve(request, response) {
  if (request.url === "/duplex") return request.pipe(response);
  if (request.url === "/reject") return response.writeHead(413).end("too large");
  if (request.url === "/truncated") return response.write("part", () => request.stream.destroy(new Error("broken")));
  const pieces = [];
  request.on("data", (piece) => pieces.push(piece));
  request.on("end", () => {
    if (request.url === "/empty") return response.writeHead(204).end();
    if (request.url === "/hints") response.writeEarlyHints({ link: "</a.css>; rel=preload; as=style" });
    if (request.url === "/trailers") response.addTrailers({ checksum: request.trailers.checksum });
    const seen = [request.method, request.url, request.headers.cookie, digest(pieces)];
    const body = request.url === "/large" ? "0123456789".repeat(200_000) : JSON.stringify(seen);
    response.writeHead(200, { "set-cookie": ["a=1", "b=2"], "content-length": body.length }).end(body);
  });
}

function call(session, path, headers = {}, body = null) {
  return new Promise((resolve) => {
    const outcome = {};
    const pieces = [];
    const all = { ":path": path, ":authority": args[1], ":method": body ? "POST" : "GET", ...headers };
    const stream = session.request(all, { waitForTrailers: path === "/trailers" });
    stream.on("wantTrailers", () => stream.sendTrailers({ checksum: "abc" }));
    stream.on("headers", (received) => (outcome.informational = received[":status"]));
    stream.on("response", (received) => Object.assign(outcome, { status: received[":status"], cookies: received["set-cookie"] }));
    stream.on("trailers", (received) => (outcome.trailers = received));
    stream.on("data", (piece) => pieces.push(piece));
    stream.on("error", () => resolve({ reset: stream.rstCode }));
    stream.on("close", () => resolve({ ...outcome, size: Buffer.concat(pieces).length, body: digest(pieces) }));
    if (headers.expect) stream.on("continue", () => stream.end(body));
    else if (path === "/reject") stream.write(body);
    else if (body) stream.end(body);
  });
}

if (mode === "serve") {
  http2.createServer(serve).listen({ fd: Number(args[0]) });
} else {
  const session = http2.connect(`http://${args[0]}`);
  const large = Buffer.alloc(1_500_000, "abcdefg");
  const calls = {
    get: call(session, "/a%2Fb//c?x=%20+&y", { cookie: ["a=1", "b=2"] }),
    head: call(session, "/", { ":method": "HEAD" }),
    empty: call(session, "/empty"),
    download: call(session, "/large"),
    upload: call(session, "/", {}, large),
    duplex: call(session, "/duplex", {}, large),
    trailers: call(session, "/trailers", { "content-length": 4 }, "data"),
    hints: call(session, "/hints"),
    continued: call(session, "/", { expect: "100-continue" }, "data"),
    rejected: call(session, "/reject", {}, "data"),
    truncated: call(session, "/truncated"),
    burst: Promise.all(Array.from({ length: 120 }, (_, index) => call(session, `/${index}`))),
  };
  for (const name in calls) calls[name] = await calls[name];
  console.log(JSON.stringify(calls));
  session.close();
}
