// The service map, incidents, predicted failures, recoveries, advice and learned models.

import { h } from "./dom.js";
import { ago, clock, count, ms, percent } from "./format.js";
import { badge, number, table } from "./parts.js";

const DRAWN_EDGES = 120;
const [WIDTH, HEIGHT, COLUMN, ROW] = [150, 30, 215, 38];
const PHASES = { dry_run: "gone", blocked: "warn", done: "good", failed: "bad" };
const UNITS = { latency: (value) => `${ms(value * 1000)} ms`, errors: percent, requests: (value) => `${count(value)}/s` };

const note = (...text) => h("p", { class: "note" }, text);
const row = (name, ...cells) => h("tr", {}, h("th", { scope: "row" }, name), cells.map((cell) => (cell?.nodeName === "TD" ? cell : h("td", {}, cell))));
const list = (title, tag, items) => items.length > 0 && [h("h4", {}, title), h(tag, { class: "reasons" }, items.map((text) => h("li", {}, text)))];

function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Places each service one column to the right of its deepest caller. Edges that close a cycle are ignored. */
function layout(edges) {
  const depths = new Map();
  const depth = (name) => {
    if (!depths.has(name)) {
      depths.set(name, -1);
      depths.set(name, Math.max(-1, ...edges.filter((edge) => edge.callee === name).map((edge) => depth(edge.caller))) + 1);
    }
    return depths.get(name);
  };
  const rows = [];
  return new Map([...new Set(edges.flatMap((edge) => [edge.caller, edge.callee]))].sort().map((name) => {
    const column = depth(name);
    rows[column] = (rows[column] ?? -1) + 1;
    return [name, { x: 2 + column * COLUMN, y: 2 + rows[column] * ROW }];
  }));
}

export function map({ insights }) {
  if (!insights.map.length) return [note("No calls between services have been observed yet.")];
  const edges = insights.map.toSorted((a, b) => b.requests_per_s - a.requests_per_s).slice(0, DRAWN_EDGES);
  const places = layout(edges);
  const open = insights.incidents.filter((incident) => incident.ended_at === null);
  const role = (name) => (open.some((one) => one.causes[0]?.service === name) ? "cause" : open.some((one) => one.symptoms.some((each) => each.service === name)) ? "affected" : "normal");
  const extent = (axis) => Math.max(...[...places.values()].map((place) => place[axis])) + 2;
  const lines = edges.filter((edge) => edge.caller !== edge.callee).map((edge) => {
    const [from, to] = [places.get(edge.caller), places.get(edge.callee)];
    const [x, y, end] = [from.x + WIDTH, from.y + HEIGHT / 2, to.y + HEIGHT / 2];
    return svg("path", { class: edge.error_ratio > 0.01 ? "failing" : "", d: `M${x},${y} C${x + 40},${y} ${to.x - 40},${end} ${to.x},${end} m-7,-4 l7,4 l-7,4` });
  });
  const boxes = [...places].map(([name, { x, y }]) => svg("g", { class: role(name) },
    svg("title", {}, `${name}: ${role(name)}`), svg("rect", { x, y, width: WIDTH, height: HEIGHT, rx: 7 }),
    svg("text", { x: x + WIDTH / 2, y: y + 20 }, name.length > 16 ? `${name.slice(0, 15)}…` : name)));
  const [width, height] = [extent("x") + WIDTH, extent("y") + HEIGHT];
  return [h("div", { class: "card" },
    h("div", { class: "graph", tabindex: "0", style: { "--width": `${width}px` } }, svg("svg", { width, height, viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": "Service dependencies, also listed below" }, ...lines, ...boxes)),
    h("details", {}, h("summary", {}, `All ${insights.map.length} dependencies`),
      table("Dependencies", ["caller", "callee", "#requests/s", "#errors", "#mean ms"], insights.map.map((edge) =>
        row(edge.caller, edge.callee, number(count(edge.requests_per_s)), number(percent(edge.error_ratio)), number(ms(edge.latency_s && edge.latency_s * 1000)))))))];
}

export function incidents({ insights }) {
  if (!insights.incidents.length) return [note("No incidents.")];
  const card = (one) => h("article", { class: "card", key: `${one.id}` },
    h("h3", {}, `Incident ${one.id}`, one.ended_at === null ? badge("open", "bad") : badge("resolved", "good"), h("span", { class: "dim right" }, `began ${clock(one.started_at)}`)),
    list("Likely causes", "ol", one.causes.map((cause) => `${cause.service}: ${cause.evidence}`)),
    list("Symptoms", "ul", one.symptoms.map((each) => `${each.service} ${each.metric}: ${UNITS[each.metric](each.value)}, usually ${UNITS[each.metric](each.typical)}`)),
    one.changes.length > 0 && h("details", {}, h("summary", {}, `Recent changes: ${one.changes.length}`),
      h("ul", { class: "reasons" }, one.changes.map((change) => h("li", {}, `${clock(change.at)} ${change.description}`)))));
  const shown = insights.incidents.slice(0, 12);
  const open = shown.filter((one) => one.ended_at === null);
  const current = open.length ? open : shown.slice(0, 1);
  const earlier = shown.filter((one) => !current.includes(one));
  return [...current.map(card), earlier.length > 0 && h("details", { key: "resolved" }, h("summary", {}, `Earlier incidents: ${earlier.length}`), earlier.map(card))];
}

export function predictions({ insights, recoveries, health }) {
  const has_problems = health.components.some((one) => one.panel === "predictions" && one.problems.length);
  if (has_problems && !insights.predictions.length && !recoveries.length) return [note(h("a", { href: "#agents" }, "Show the agents"))];
  return [h("div", { class: "card" },
    insights.predictions.length
      ? table("Predicted failures", ["agent", "signal", "time left", "evidence", "source"], insights.predictions.map((one) =>
        row(one.agent, one.signal, badge(ago(one.seconds_left), "bad"), one.evidence, one.source)))
      : note("No failure is predicted. Agents take part if their configuration has ", h("code", {}, "insights: {}"), "."),
    recoveries.length > 0 && table("Recoveries", ["recovery of", "began", "phase", "reason"], recoveries.slice(0, 20).map((one) =>
      row(one.agent, clock(one.started_at), badge(one.phase.replace("_", " "), PHASES[one.phase] ?? "plain"), one.reason || one.evidence))),
  )];
}

function trial(one) {
  if (!one) return "–";
  if (one.loss === null) return `version ${one.version}`;
  const rule = Math.min(...Object.values(one.rules));
  return `version ${one.version}: loss ${one.loss.toPrecision(3)}, best rule ${rule.toPrecision(3)}`;
}

export function models(view) {
  const rows = view.models.map((one) => row(one.name, one.state, one.error || one.verdict, trial(one.shadow)));
  return [h("div", { class: "card" }, table("Learned models", ["model", "state", "verdict", "in shadow"], rows))];
}

export function advice({ insights }) {
  if (!insights.advice.length) return [note("No recommendations.")];
  return [h("div", { class: "cards" }, insights.advice.map((one) => h("article", { class: "card", key: `${one.service} ${one.summary}` },
    h("h3", {}, `${one.service}: ${one.summary}`, badge(one.kind, "plain")), note(one.evidence), h("pre", { tabindex: "0" }, one.apply))))];
}
