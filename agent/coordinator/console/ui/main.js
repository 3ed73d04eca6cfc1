// Polls the coordinator every two seconds, and immediately after an event. A hidden page does not poll.

import { balancing, caching, consensus, rooms } from "./components.js";
import { database } from "./database.js";
import { failure, replace } from "./dom.js";
import { agents, observe as observe_services, services } from "./fleet.js";
import { components, targets } from "./health.js";
import { inference } from "./inference.js";
import { advice, incidents, map, models, predictions } from "./insights.js";
import { Events, audit } from "./log.js";
import { network } from "./network.js";
import { rollouts, scaling, shards } from "./plans.js";
import { replication } from "./replication.js";
import { Refused, ask, login, order } from "./session.js";
import { observe, summary, troubles } from "./summary.js";
import { show_linked_view } from "./views.js";

const EVERY_MS = 2000;
const TOGETHER_MS = 150;
const SETS = 20; // maximum shard sets shown in detail

let view = null;
let timer = 0;
let asking = false;
const events = new Events(() => {
  show();
  plan(TOGETHER_MS);
});

async function look() {
  if (asking || document.hidden) return;
  asking = true;
  try {
    const [status, overview, replicas, sets, databases, scaled, rolled, log, insights, recoveries, learned, gateways, calls, cells] = await Promise.all(
      ["/v1/status", "/v1/overview", "/v1/replication", "/v1/shards", "/v1/database", "/v1/scaling", "/v1/rollouts", "/v1/audit?limit=50", "/v1/insights", "/v1/recoveries", "/v1/models", "/v1/network", "/v1/inference", "/v1/cells"].map(ask));
    const whole = await Promise.all(sets.sets.slice(0, SETS).map((set) => ask(`/v1/shards/${encodeURIComponent(set.name)}`)));
    view = { ...overview, status, replication: replicas, shards: whole, database: databases, scaling: scaled, rollouts: rolled, audit: log, insights, recoveries, models: learned, network: gateways, inference: calls, cells };
    observe(view);
    observe_services(view);
    events.follow();
    document.getElementById("login").hidden = true;
    document.body.classList.remove("without");
    show();
    state("live", "good");
  } catch (error) {
    if (error instanceof Refused) ask_for_token(error.message);
    state(error instanceof Refused ? "a token is needed" : failure(error), error instanceof Refused ? "warn" : "bad");
  } finally {
    asking = false;
    plan(EVERY_MS);
  }
}

function plan(after_ms) {
  clearTimeout(timer);
  timer = setTimeout(look, after_ms);
}

function ask_for_token(why) {
  const form = document.getElementById("login");
  if (form.hidden) {
    form.hidden = false;
    document.body.classList.add("without");
    document.getElementById("token").focus();
  }
  replace(document.getElementById("refused"), why);
}

function state(word, tone) {
  const element = document.getElementById("live");
  if (element.textContent !== word) element.textContent = word;
  element.className = tone;
  document.body.classList.toggle("stale", tone === "bad");
}

function show() {
  if (!view) return;
  replace(document.getElementById("who"), view.status.leader ? `leader: ${view.status.leader}` : "no leader");
  replace(document.getElementById("summary"), ...summary(view));
  const found = troubles(view);
  document.getElementById("troubles").hidden = !found.length;
  const list = document.createElement("ul");
  list.className = "card troubles";
  list.append(...found);
  replace(document.querySelector("#troubles > .body"), list);
  for (const [id, render] of Object.entries({ components, targets, models, services, inference, consensus, caching, balancing, rooms, map, incidents, predictions, advice, agents, rollouts, scaling, shards, database, replication, network, audit, events: () => events.render() })) {
    replace(document.querySelector(`#${id} > .body`), ...render(view));
  }
}

document.getElementById("login").addEventListener("submit", (event) => {
  event.preventDefault();
  login(document.getElementById("token").value);
  look();
});
document.getElementById("wanted").addEventListener("input", show);
document.addEventListener("click", async (event) => {
  const button = event.target.closest("button[data-order]");
  if (!button || !confirm(`${button.dataset.what}?`)) return;
  try {
    await order(button.dataset.order);
    look();
  } catch (error) {
    alert(error.message);
  }
});
document.addEventListener("visibilitychange", () => !document.hidden && look());
addEventListener("hashchange", show_linked_view);
show_linked_view();
look();
