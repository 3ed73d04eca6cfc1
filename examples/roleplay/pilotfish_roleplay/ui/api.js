// The account's token is in local storage, so each origin has its own.
export const token = () => localStorage.getItem("token");

export function signOut(notice = "") {
  localStorage.removeItem("token");
  sessionStorage.setItem("notice", notice);
  location.replace(location.pathname);
}

async function send(method, path, body) {
  const headers = { Authorization: `Bearer ${token()}`, "Content-Type": "application/json" };
  const response = await fetch(`/api/${path}`, { method, headers, body: JSON.stringify(body) });
  if (response.status === 401) signOut();
  if (!response.ok) throw new Error(await response.text());
  return response;
}

export const request = async (method, path, body) => (await send(method, path, body)).json();

/** Yield each line of a streamed response, as JSON. */
export async function* stream(method, path) {
  const reader = (await send(method, path)).body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk; !(chunk = await reader.read()).done; ) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    yield* lines.map((line) => JSON.parse(line));
  }
}
