// Polls the coordinator every two seconds, and immediately after an event. A page that is hidden or signed out does not poll.

import { open_form, role_problem, show_account, watch_account } from "./account.js";
import { balancing, caching, consensus, rooms } from "./components.js";
import { database } from "./database.js";
import { h, replace } from "./dom.js";
import { agents, observe as observe_services, services } from "./fleet.js";
import { Freshness } from "./freshness.js";
import { components, problems, problems_of_panel, targets } from "./health.js";
import { inference } from "./inference.js";
import { advice, incidents, map, models, predictions } from "./insights.js";
import { Unavailable, load } from "./load.js";
import { Events, audit } from "./log.js";
import { network } from "./network.js";
import { rollouts, scaling } from "./plans.js";
import { replication } from "./replication.js";
import { Refused, get, has_token, post, use_token } from "./session.js";
import { shards } from "./shards.js";
import { observe, summary } from "./summary.js";
import { show_linked_view } from "./views.js";

const EVERY_MS = 2000;
const TOGETHER_MS = 150;

const freshness = new Freshness();
const events = new Events(() => {
  show();
  plan(TOGETHER_MS);
});
const PANELS = {
  components, troubles: problems, targets, models, services, inference, consensus, caching, balancing, rooms, map, incidents, predictions,
  advice, agents, rollouts, scaling, shards, database, replication, network, audit, events: () => events.render(),
};

let view = null;
let has_unconfirmed_order = false;
let timer = 0;
let is_polling = false;
let is_signed_out = false;

async function poll() {
  if (is_polling || is_signed_out || document.hidden) return;
  is_polling = true;
  let next_ms = EVERY_MS;
  const settles_order = has_unconfirmed_order;
  try {
    const caller = await get("/v1/caller");
    if (!caller.can_view) throw new Refused(caller.by ? role_problem(caller) : "");
    show_account(caller);
    view = await load(caller);
    observe(view);
    observe_services(view);
    if (settles_order && Object.keys(view).includes("rollouts")) show_outcome(""); // the cards now show what happened
    events.follow();
    show();
    freshness.updated(view.is_partial ? "partial data" : "live", view.is_partial ? "warn" : "good", EVERY_MS);
  } catch (error) {
    if (error instanceof Refused) require_sign_in(error.message);
    else if (error.name === "AbortError") next_ms = 0; // the credentials have changed
    else freshness.failed(error);
  } finally {
    is_polling = false;
    plan(next_ms);
  }
}

function plan(after_ms) {
  clearTimeout(timer);
  timer = setTimeout(poll, after_ms);
}

function require_sign_in(reason) {
  const had_token = has_token();
  use_token("");
  is_signed_out = true;
  clear("not signed in", "warn");
  open_form(reason && `${had_token ? "Signed out" : "Cannot sign in"}: ${reason}.`, had_token);
}

/** Removes everything that was fetched with the previous credentials. */
function clear(word, tone) {
  view = null;
  show_account(null);
  for (const element of document.querySelectorAll("#who, #summary, #outcome, main .body")) replace(element);
  freshness.reset(word, tone);
}

function restart() {
  is_signed_out = false;
  clear("connecting", "");
  poll();
}

function show() {
  if (!view) return;
  replace(document.getElementById("who"), view.status.leader ? `leader: ${view.status.leader}` : "no leader");
  replace(document.getElementById("summary"), ...summary(view));
  for (const [id, render] of Object.entries(PANELS)) {
    replace(document.querySelector(`#${id} > .body`), problems_of_panel(view, id), ...content_of(render));
  }
  document.getElementById("troubles").hidden = !document.querySelector("#troubles li");
}

function content_of(render) {
  try {
    return render(view);
  } catch (error) {
    if (!(error instanceof Unavailable)) throw error;
    return [h("p", { class: "note bad-text" }, `Unavailable: ${error.message}`)];
  }
}

function show_outcome(text, is_unconfirmed = false) {
  has_unconfirmed_order = is_unconfirmed;
  document.getElementById("outcome").textContent = text;
}

async function act({ order, what }) {
  show_outcome("");
  try {
    await post(order);
  } catch (error) {
    const has_no_response = error.name === "TimeoutError" || error instanceof TypeError;
    show_outcome(`${what}: ${has_no_response ? "no response, so it may or may not have been applied" : error.message}`, has_no_response);
  }
  poll();
}

watch_account(restart);
document.getElementById("cancel").addEventListener("click", () => is_signed_out && restart());
document.getElementById("wanted").addEventListener("input", show);
document.addEventListener("click", (event) => {
  const button = event.target.closest("button[data-order]");
  if (button && confirm(`${button.dataset.what}?`)) act(button.dataset);
});
document.addEventListener("visibilitychange", poll);
addEventListener("hashchange", show_linked_view);
show_linked_view();
poll();
