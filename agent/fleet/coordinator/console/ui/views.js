// Shows the panels of one area at a time. The URL's fragment names an area or a panel, so every view can be linked to.

const OVERVIEW = "overview";
const PANELS = {
  traffic: ["services", "caching", "balancing", "inference"],
  insights: ["map", "incidents", "predictions", "models", "advice"],
  data: ["consensus", "rooms", "replication", "database"],
  network: ["network"],
  operations: ["rollouts", "scaling", "shards"],
  agents: ["agents"],
  log: ["events", "audit"],
  [OVERVIEW]: ["summary", "components", "troubles", "targets", "models"],
};

function area_of(fragment) {
  if (Object.hasOwn(PANELS, fragment)) return fragment;
  return Object.keys(PANELS).find((area) => PANELS[area].includes(fragment)) ?? OVERVIEW;
}

export function show_linked_view() {
  const fragment = location.hash.slice(1);
  const area = area_of(fragment);
  document.body.dataset.area = area;
  for (const panel of document.querySelectorAll("main > section")) {
    panel.classList.toggle("elsewhere", !PANELS[area].includes(panel.id));
  }
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#${area}` ? "page" : null;
  }
  const linked_panel = fragment === area ? null : document.getElementById(fragment);
  if (linked_panel) linked_panel.scrollIntoView();
  else scrollTo(0, 0);
}
