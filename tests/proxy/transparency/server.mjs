// The application of app.py for Node, without WebSockets. Usage: node server.mjs LISTENING_FD
// Extra script fields: duplex (echo the body as it arrives), hints (a Link for 103 Early Hints), trailers, progress (a number of 102
// responses), echo (more request headers to echo), left (a file to create when the response closes) and login (see below).
import { createHash } from "node:crypto";
import { appendFileSync, existsSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { gzipSync } from "node:zlib";

const ECHOED = ["authorization", "cookie", "content-type", "accept-encoding", "user-agent", "range", "if-none-match", "x-custom"];

// Authenticates the connection in two steps, as NTLM does: "SCHEME hello", then "SCHEME USER".
function login({ headers, socket }, response) {
  const token = headers.authorization?.split(" ")[1];
  if (token) [socket.user, socket.challenged] = [socket.challenged && token !== "hello" ? token : undefined, token === "hello"];
  response.writeHead(socket.user ? 200 : 401, { "cache-control": socket.user ? "public, max-age=60" : "no-store" }).end(socket.user);
}

async function handle(request, response) {
  const script = JSON.parse(request.headers["x-script"] ?? "{}");
  if (script.duplex) return request.pipe(response);
  if (script.login) return login(request, response);
  if (script.left) response.on("close", () => appendFileSync(script.left, ""));
  for (let sent = 0; sent < script.progress; sent++) await new Promise((done) => response.writeProcessing(done));
  if (script.hints) response.writeEarlyHints({ link: script.hints });
  if (script.trailers) response.addTrailers(script.trailers);
  const hash = createHash("sha256");
  if (!script.early) for await (const data of request) hash.update(data);
  if (script.log) appendFileSync(script.log, "called\n");
  if (script.delay) await sleep(script.delay * 1000);
  const echo = { method: request.method, target: request.url, sha256: hash.digest("hex") };
  if (request.headers.trailer) echo.trailers = request.trailers;
  for (const name of [...ECHOED, ...(script.echo ?? [])]) echo[name] = request.headers[name];
  let piece = Buffer.from((script.text ?? JSON.stringify(echo)).repeat(script.repeat ?? 1));
  response.statusCode = script.status ?? 200;
  response.setHeader("x-seen-via", request.headers.via ?? "none");
  for (const [name, value] of script.headers ?? []) response.appendHeader(name, value);
  if (script.gzip) {
    piece = gzipSync(piece);
    response.setHeader("content-encoding", "gzip");
  }
  if (!script.pieces && ![204, 304].includes(script.status)) response.setHeader("content-length", piece.length);
  if (!script.pieces) return response.end(piece);
  const write = () => new Promise((done) => response.write(piece, done));
  await write();
  while (script.gate && !existsSync(script.gate)) await sleep(10);
  for (let sent = 1; sent < script.pieces; sent++) {
    if (script.gap) await sleep(script.gap * 1000);
    await write();
  }
  return script.abort ? response.destroy() : response.end();
}

createServer((request, response) => handle(request, response).catch(() => response.destroy())).listen({ fd: Number(process.argv[2]) });
