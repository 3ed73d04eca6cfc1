// Signs up, or continues an account with its sign-in code. All tabs of a browser share one account.
import { isErasing, reach, refusedToken, request, signOut, token } from "./api.js";
import { $, action, once } from "./dom.js";

async function signUp() {
  const created = token() ?? (await request("POST", "account", { name: $("#name").value })).token;
  if (!token()) localStorage.setItem("token", created); // another tab may have entered meanwhile
}

async function signIn() {
  const code = $("#code").value.replace(/[^\w.-]/g, "");
  const response = await reach("/api/account", { headers: { Authorization: `Bearer ${code}` } });
  if (!response.ok) throw new Error(response.status === 401 ? "No account has this code." : await response.text());
  if (!token()) localStorage.setItem("token", code);
}

/** Resolves once this browser has an account. */
export function waitAtDoor() {
  const first = token();
  addEventListener("storage", () => {
    if (!first || token() === first || isErasing()) return;
    sessionStorage.clear(); // it holds what this tab was sending for the former player
    location.reload();
  });
  if (first) return Promise.resolve();
  $("#name").value = new URLSearchParams(location.search).get("player") ?? "";
  $("#code").value = refusedToken();
  $("#returning").open = Boolean(location.hash || refusedToken());
  $("#door").hidden = false;
  $($("#returning").open ? "#code" : "#name").focus();
  return new Promise((resolve) => {
    const passIfSignedIn = () => token() && resolve(waitAtDoor());
    addEventListener("storage", passIfSignedIn);
    $("#sign-up").onsubmit = action(once(() => signUp().then(passIfSignedIn)));
    $("#sign-in").onsubmit = action(once(() => signIn().then(passIfSignedIn)));
  });
}

/** A guest account has no password, so a player who signs out needs its code to return. */
export function showSignInCode({ isLeaving }) {
  $("#code-purpose").textContent = isLeaving ? "Keep this sign-in code: you cannot return without it." : "Enter this sign-in code on your other device.";
  Object.assign($("#leave"), { hidden: !isLeaving, onclick: signOut });
  $("#own-code").value = token();
  $("#code-dialog").showModal();
  $("#own-code").select();
}
