// The status line in a page's header. A page that has stopped updating is greyed out, and says how old its data is.

import { h } from "./dom.js";
import { ago, clock, problem_of } from "./format.js";

const GRACE_MS = 3000;

export class Freshness {
  constructor() {
    this.banner = h("p", { id: "age", hidden: true });
    const header = document.querySelector("header");
    header.append(this.banner);
    new ResizeObserver(() => document.documentElement.style.setProperty("--header-height", `${header.offsetHeight}px`)).observe(header);
    this.reset("connecting", "");
    setInterval(() => this.render(), 1000);
  }

  /** The page shows no data. */
  reset(word, tone) {
    Object.assign(this, { word, tone, updated_at: null, overdue_at: Infinity });
    this.render();
  }

  /** New data has arrived, and the next poll starts in `next_ms`. */
  updated(word, tone, next_ms) {
    Object.assign(this, { word, tone, updated_at: Date.now(), overdue_at: Date.now() + next_ms + GRACE_MS });
    this.render();
  }

  failed(error) {
    this.word = `request failed: ${problem_of(error)}`;
    this.tone = "bad";
    this.render();
  }

  render() {
    const is_overdue = this.tone !== "bad" && Date.now() > this.overdue_at;
    const [word, tone] = is_overdue ? ["not responding", "bad"] : [this.word, this.tone];
    const line = document.getElementById("live");
    if (line.textContent !== word) line.textContent = word;
    line.className = tone;
    document.body.classList.toggle("stale", tone === "bad");
    this.banner.hidden = tone !== "bad" || this.updated_at === null;
    if (this.banner.hidden) return;
    this.banner.textContent = `This data is ${ago((Date.now() - this.updated_at) / 1000)} old, from ${clock(this.updated_at / 1000)}.`;
  }
}
