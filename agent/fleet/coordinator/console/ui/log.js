// Live events and the audit log.

import { h } from "./dom.js";
import { clock } from "./format.js";
import { badge } from "./parts.js";
import { listen } from "./session.js";

const KEPT = 100;
const PAUSE_MS = 2000;
const TONES = { leader: "plain", agent: "gone", audit: "plain", fault: "bad" };
const WORDS = { joined: "good", back: "good", left: "gone", draining: "warn", suspect: "warn", dead: "bad" };

export class Events {
  /** on_news: called after new events arrive. */
  constructor(on_news) {
    this.list = [];
    this.last = "";
    this.on_news = on_news;
    this.following = false;
  }

  async follow() {
    if (this.following) return;
    this.following = true;
    try {
      await listen("/v1/events?recent=50", this.last, (event) => this.add(event));
    } catch {
      // The next poll reports the error, and the stream reconnects automatically.
    } finally {
      setTimeout(() => { this.following = false; }, PAUSE_MS);
    }
  }

  add(event) {
    if (!event.kind || this.list.some((known) => known.id === event.id)) return;
    this.last = event.id;
    this.list.unshift(event);
    this.list.length = Math.min(this.list.length, KEPT);
    this.on_news();
  }

  render() {
    const shown = this.list.filter((event) => event.kind !== "audit"); // shown in the audit log instead
    if (!shown.length) return [h("p", { class: "note" }, "No events since this coordinator became leader.")];
    return [h("ol", { class: "card log", role: "log", tabindex: "0", "aria-label": "Events, newest first" }, shown.map((event) =>
      h("li", { key: event.id },
        h("time", { datetime: new Date(event.at * 1000).toISOString() }, clock(event.at)),
        badge(event.kind, WORDS[event.text] ?? TONES[event.kind] ?? "plain"),
        h("span", { class: "name" }, event.subject), h("span", { class: "dim" }, event.text))))];
  }
}

export function audit(view) {
  const rows = view.audit.records.toReversed();
  if (!rows.length) return [h("p", { class: "note" }, "No audit records.")];
  return [
    h("ol", { class: "card log", tabindex: "0", "aria-label": "Audit records, newest first" }, rows.map((row) =>
      h("li", { key: `${row.number}` },
        h("time", { datetime: new Date(row.at * 1000).toISOString() }, clock(row.at)),
        badge(row.action, "plain"), h("span", { class: "name" }, row.subject), h("span", { class: "dim" }, `${row.actor}${row.reason ? `: ${row.reason}` : ""}`)))),
    h("p", { class: "note" }, `${view.audit.head.number} hash-chained records. Check their integrity with `, h("code", {}, "pilotfish audit verify")),
  ];
}
