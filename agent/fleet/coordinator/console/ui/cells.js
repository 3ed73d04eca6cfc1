// Cells: users and headroom.

import { h } from "./dom.js";
import { count } from "./format.js";
import { badge, number, table } from "./parts.js";

const NEARLY_FULL = 0.9;

function condition(cell) {
  if (cell.problem) return [badge("problem", "bad"), ` ${cell.problem}`];
  if (!cell.capacity) return [badge("closed", "warn")];
  return [cell.users >= NEARLY_FULL * cell.capacity ? badge("nearly full", "warn") : badge("has room", "good")];
}

function row(cell) {
  const counts = [cell.users, cell.headroom, cell.moving].map((value) => number(cell.users === null ? "–" : count(value)));
  return h("tr", { key: cell.name }, h("th", { scope: "row" }, cell.name), h("td", {}, cell.region), h("td", {}, ...condition(cell)), ...counts);
}

export function cells(view) {
  if (!view.cells.length) return [];
  const heads = ["cell", "region", "condition", "#users", "#headroom", "#moving"];
  return [h("article", { class: "card" }, table("Cells", heads, view.cells.map(row)))];
}
