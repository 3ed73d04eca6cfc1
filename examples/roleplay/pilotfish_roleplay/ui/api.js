// Calls the app's backend. The account's token is in local storage, so each origin has its own.
export const token = () => localStorage.getItem("token");

export function signOut(notice = "") {
  localStorage.removeItem("token");
  sessionStorage.setItem("notice", notice);
  location.replace(location.pathname);
}

async function send(method, path, body, type) {
  const response = await fetch(`/api/${path}`, { method, headers: { Authorization: `Bearer ${token()}`, "Content-Type": type }, body });
  if (response.status === 401) signOut();
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

export const request = (method, path, body) => send(method, path, JSON.stringify(body), "application/json");
export const upload = (path, file) => send("POST", path, file, "application/octet-stream");
