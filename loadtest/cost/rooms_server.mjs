// Hocuspocus with its default save delays, on PostgreSQL. Usage: node rooms_server.mjs PORT DATABASE_URL
import { Server } from "@hocuspocus/server";
import pg from "pg";
import { encodeStateAsUpdate } from "yjs";

const database = new pg.Pool({ connectionString: process.argv[3], max: 2, idleTimeoutMillis: 0 });

async function onStoreDocument({ documentName, document }) {
  const content = Buffer.from(encodeStateAsUpdate(document));
  const text = "INSERT INTO room (name, content) VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET content = $2";
  await database.query({ name: "save", text, values: [documentName, content] });
}

const server = new Server({ quiet: true, timeout: 600_000, onStoreDocument });
server.httpServer.listen(Number(process.argv[2]), "127.0.0.1");
