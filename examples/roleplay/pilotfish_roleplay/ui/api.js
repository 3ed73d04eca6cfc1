// Calls the app's backend. The account's token is in local storage, so each origin has its own.
import { OFFLINE } from "./dom.js";

export const token = () => localStorage.getItem("token");
export const refusedToken = () => localStorage.getItem("refused") ?? "";

let erasing = false;
export const isErasing = () => erasing;

/** The drafts go with the token, because the next player may use this browser. */
function leave(notice, refused = "") {
  localStorage.clear();
  sessionStorage.clear();
  if (refused) localStorage.setItem("refused", refused);
  sessionStorage.setItem("notice", notice);
  location.replace(location.pathname);
}

export const signOut = () => leave("You are signed out.");

/** A region may refuse an account only because it has yet to hear of it, so the door keeps the token at hand. */
export function leaveAsRefused() {
  if (!erasing) leave("This account was not found. It may have been erased.", token() ?? refusedToken());
}

export const reach = (url, options) => fetch(url, options).catch(() => Promise.reject(new Error(OFFLINE)));

async function send(method, path, body, type) {
  const response = await reach(`/api/${path}`, { method, headers: { Authorization: `Bearer ${token()}`, "Content-Type": type }, body });
  if (response.status === 401) leaveAsRefused();
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

export const request = (method, path, body) => send(method, path, JSON.stringify(body), "application/json");
export const upload = (path, file) => send("POST", path, file, "application/octet-stream");

/** The account is gone before the response arrives. This tab waits for the outcome, although its other requests and tabs are refused. */
export async function erase() {
  erasing = true;
  try {
    const { complete } = await request("DELETE", "account");
    leave(complete ? "Your account is erased." : "Your account is erased here. Other regions follow as soon as they are reachable.");
  } catch (error) {
    erasing = false;
    throw error;
  }
}
