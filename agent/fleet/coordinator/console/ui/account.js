// Shows who is signed in, and runs the sign-in form. A token is kept only once the coordinator has accepted it.

import { h, replace } from "./dom.js";
import { problem_of } from "./format.js";
import { Refused, get, has_token, use_token } from "./session.js";

const element = (id) => document.getElementById(id);

export function role_problem(caller) {
  return `${caller.name} has ${caller.role ? `the role ${caller.role}` : "no role"}, and the console needs viewer, operator or admin`;
}

export function show_account(caller) {
  const button = (action, text) => h("button", { type: "button", key: action, "data-account": action }, text);
  const method = caller?.by === "certificate" ? ", by certificate" : "";
  replace(element("account"), caller && [
    h("span", { key: "name" }, `${caller.name} (${caller.role}${method})`),
    button("open", caller.by ? "Switch" : "Sign in"),
    caller.by === "token" && button("leave", "Sign out"),
  ]);
}

/** Without `can_cancel`, there is nothing to return to. */
export function open_form(error, can_cancel) {
  element("login").hidden = false;
  element("cancel").hidden = !can_cancel;
  document.body.classList.add("without");
  replace(element("refused"), error);
  element("token").select();
  element("token").focus();
}

function close_form() {
  element("login").hidden = true;
  element("token").value = "";
  document.body.classList.remove("without");
  element("account").focus();
}

async function sign_in(typed) {
  const token = typed.trim();
  if (!/^[ -~]+$/.test(token)) throw new Refused("a token has only ASCII characters: remove any quotes around it");
  const caller = await get("/v1/caller", { token });
  if (!caller.can_view) throw new Refused(role_problem(caller));
  use_token(token);
}

/** on_change: called when the credentials have changed. */
export function watch_account(on_change) {
  element("login").addEventListener("submit", async (event) => {
    event.preventDefault();
    try {
      await sign_in(element("token").value);
    } catch (error) {
      open_form(`Cannot sign in: ${problem_of(error)}.`, !element("cancel").hidden);
      return;
    }
    close_form();
    on_change();
  });
  document.addEventListener("click", (event) => {
    const action = event.target.closest("button[data-account]")?.dataset.account;
    if (action === "open") open_form("", true);
    if (action === "cancel" || action === "leave") close_form();
    if (action === "leave" && has_token()) {
      use_token("");
      on_change();
    }
  });
}
