// Usage: node node_client.cjs URL KEY...
const { Client } = require("pg");

async function main([url, ...keys]) {
  const client = new Client(url);
  await client.connect();
  for (const key of keys) {
    await client.query("BEGIN");
    await client.query({ name: "add", text: "INSERT INTO messages (user_id, body) VALUES ($1, $2)", values: [key, "node"] });
    await client.query("COMMIT");
  }
  const one = await client.query("SELECT body FROM messages WHERE user_id = $1", [keys[0]]);
  const all = await client.query("SELECT count(*) FROM messages WHERE body = $1", ["node"]);
  const refusal = await client.query("DELETE FROM ONLY messages").catch((error) => error.code);
  console.log(JSON.stringify([one.rows, all.rows, refusal]));
  await client.end();
}

main(process.argv.slice(2));
