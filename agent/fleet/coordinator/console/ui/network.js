// Regional gateways: paths, link measurements and traffic classes.

import { h } from "./dom.js";
import { bytes, count, ms, percent, plural } from "./format.js";
import { badge, number, table } from "./parts.js";

const row = (name, ...cells) => h("tr", { key: name }, h("th", { scope: "row" }, name), ...cells);
const cell = (content) => h("td", {}, content);
const rate = (value, otherwise) => number(value ? `${bytes(value)}/s` : otherwise);

function route(path) {
  if (path.next_hop === null) return badge("no path", "bad");
  return path.next_hop === path.region ? badge("direct", "good") : badge(`via ${path.next_hop}`, "warn");
}

function card(gateway) {
  const paths = gateway.paths.map((path) =>
    row(path.tunnel, cell(path.region), cell(path.traffic_class), cell(route(path)), number(ms(path.costs_ms[path.next_hop])), number(count(path.connections))));
  const links = gateway.links.map((link) =>
    row(link.region, h("td", { title: link.address }, link.up ? badge("up", "good") : badge("down", "bad")), number(ms(link.rtt_ms)), number(percent(link.loss)), rate(link.throughput, "–")));
  const classes = gateway.classes.map((one) =>
    row(one.name, number(count(one.weight)), rate(one.bandwidth, "none"), number(bytes(one.sent_bytes)), number(bytes(one.queued_bytes))));
  return h("article", { class: "card", key: gateway.agent },
    h("h3", {}, `${gateway.region} `, h("span", { class: "dim" }, `${gateway.agent}: ${plural(gateway.connections, "connection")}, ${bytes(gateway.relayed_bytes)} relayed`)),
    paths.length > 0 && table(`Tunnels of ${gateway.agent}`, ["tunnel", "to", "class", "path", "#cost ms", "#conns"], paths),
    table(`Links of ${gateway.agent}`, ["link", "state", "#round trip ms", "#loss", "#capacity"], links),
    h("details", {}, h("summary", {}, "Traffic classes"), table(`Traffic classes of ${gateway.agent}`, ["class", "#weight", "#limit", "#sent", "#queued"], classes)));
}

export function network(view) {
  if (!view.network.length) return [h("p", { class: "note" }, "No agent has ", h("code", {}, "network.bind"), " configured.")];
  return [h("div", { class: "cards" }, view.network.map(card))];
}
