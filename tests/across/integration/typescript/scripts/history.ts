/** Writes, reads, locks and watches until its input ends, and prints one JSON line for each observation. */

import { LockLost, Sidecar, SidecarError } from "pilotfish-sdk";

const sidecar = new Sidecar({ timeout_s: 60 });
const stop = new AbortController();
process.stdin.on("end", () => stop.abort()).resume();

const now = () => Number(process.hrtime.bigint()) / 1e9;
const record = (kind: string, fields: object) => console.log(JSON.stringify({ kind, client: "node", ...fields }));

async function useRegister(key: string, value: string): Promise<void> {
  let start = now();
  try {
    await sidecar.kv.put(key, value);
  } catch (error) {
    record("write", { key, value, start, end: null });
    throw error;
  }
  record("write", { key, value, start, end: now() });
  start = now();
  const item = await sidecar.kv.get(key);
  record("read", { key, value: item?.text ?? null, start, end: now() });
}

async function useLock(): Promise<void> {
  let block = {};
  try {
    await sidecar.lock("turn", { ttl_s: 2 }).run(async (held) => {
      const start = now();
      await new Promise((resolve) => setTimeout(resolve, 20));
      block = { token: held.token, start, end: now() };
    });
    record("lock", { ...block, lost: false });
  } catch (error) {
    if (!(error instanceof LockLost)) throw error;
    record("lock", { ...block, lost: true });
  }
}

async function repeat(step: (number: number) => Promise<void>): Promise<void> {
  for (let number = 0; !stop.signal.aborted; number++) {
    await step(number).catch((error: unknown) => {
      if (!(error instanceof SidecarError)) throw error;
      record("error", { text: error.message });
    });
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

async function watch(): Promise<void> {
  for await (const { item } of sidecar.kv.watch("keys/", { after: 0 })) {
    record("event", { key: item.key, value: item.text, version: item.version });
    if (item.key === "keys/end") return;
  }
}

const working = Promise.all([repeat((number) => useRegister(`keys/${number % 2}`, `node-${number}`)), repeat(useLock)]);
await Promise.all([working.then(() => record("stopped", {})), watch()]);
await sidecar.close();
