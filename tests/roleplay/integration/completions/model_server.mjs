// Streams 60 numbered tokens over TLS, with HTTP/1.1 or HTTP/2. The user "cut" gets no end. Prints its port.
import { readFileSync } from "node:fs";
import { createSecureServer } from "node:http2";
import { json } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

const [cert, key] = process.argv.slice(2).map((path) => readFileSync(path));
const server = createSecureServer({ cert, key, allowHTTP1: true }, async (request, response) => {
  const { user } = await json(request);
  response.writeHead(200, { "Content-Type": "text/event-stream" });
  for (let number = 100; number < 160; number++) {
    const event = { model: request.httpVersion, choices: [{ index: 0, delta: { content: `,${number}` } }] };
    await new Promise((resolve) => response.write(`data: ${JSON.stringify(event)}\n\n`, resolve));
    await setTimeout(5);
  }
  if (user === "cut") response.destroy(new Error("cut"));
  else response.end("data: [DONE]\n\n");
});
server.listen(0, "127.0.0.1", () => console.log(server.address().port));
