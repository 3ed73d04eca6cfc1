// Coordinator API requests with the user's token, which is kept only for the lifetime of this tab.

const KEY = "pilotfish-token";
const TIMEOUT_MS = 10000;

/** The coordinator does not accept these credentials. */
export class Refused extends Error {}

let requests = new AbortController();

export function has_token() {
  return sessionStorage.getItem(KEY) !== null;
}

/** Replaces the token, or removes it if empty, and cancels the requests that carry the previous one. */
export function use_token(token) {
  if (token) sessionStorage.setItem(KEY, token);
  else sessionStorage.removeItem(KEY);
  requests.abort();
  requests = new AbortController();
}

async function send(path, { token = sessionStorage.getItem(KEY), headers = {}, is_stream = false, ...options } = {}) {
  const response = await fetch(path, {
    cache: "no-store",
    headers: token ? { ...headers, Authorization: `Bearer ${token}` } : headers,
    signal: is_stream ? requests.signal : AbortSignal.any([requests.signal, AbortSignal.timeout(TIMEOUT_MS)]),
    ...options,
  });
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  const text = body.detail ?? `${path}: ${response.status}`;
  throw response.status === 401 ? new Refused(text) : new Error(text);
}

export async function get(path, options) {
  return (await send(path, options)).json();
}

export async function post(path) {
  return (await send(path, { method: "POST", headers: { "Content-Type": "application/json" }, body: "{}" })).json();
}

/** Call `take` with each server-sent event. Ends when the stream does. EventSource cannot send a token. */
export async function listen(path, last, take) {
  const response = await send(path, { is_stream: true, headers: last ? { "Last-Event-ID": last } : {} });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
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
