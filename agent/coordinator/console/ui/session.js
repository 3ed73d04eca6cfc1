// Coordinator API requests with the user's token, which is kept only for the lifetime of this tab.

const KEY = "pilotfish-token";

export class Refused extends Error {}

export function login(token) {
  sessionStorage.setItem(KEY, token);
}

function headers() {
  const token = sessionStorage.getItem(KEY);
  return token ? { Authorization: `Bearer ${token}` } : {};
}

async function answered(path, answer) {
  if (answer.ok) return answer;
  const told = await answer.json().catch(() => ({}));
  const text = told.detail ?? `${path}: ${answer.status}`;
  throw answer.status === 401 ? new Refused(text) : new Error(text);
}

export async function ask(path) {
  const answer = await fetch(path, { cache: "no-store", headers: headers(), signal: AbortSignal.timeout(10000) });
  return (await answered(path, answer)).json();
}

export async function order(path) {
  const answer = await fetch(path, { method: "POST", headers: { ...headers(), "Content-Type": "application/json" }, body: "{}" });
  return (await answered(path, answer)).json();
}

/** Call `take` with each server-sent event. Ends when the stream does. EventSource cannot send a token. */
export async function listen(path, last, take) {
  const answer = await fetch(path, { cache: "no-store", headers: { ...headers(), ...(last ? { "Last-Event-ID": last } : {}) } });
  await answered(path, answer);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    const parts = text.split("\n\n");
    text = parts.pop();
    for (const part of parts) {
      const data = part.split("\n").find((line) => line.startsWith("data: "));
      if (data) take(JSON.parse(data.slice(6)));
    }
  }
}
