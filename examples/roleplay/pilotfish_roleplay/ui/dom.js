// Text is only ever set as text, never parsed as HTML.
export const $ = (selector) => document.querySelector(selector);

export function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

export function notify(text) {
  Object.assign($("#notice"), { textContent: text, hidden: !text });
}

/** An event handler that shows its error to the player. */
export const action = (run) => async (event) => {
  if (event?.type === "submit") event.preventDefault();
  if (event) notify("");
  try {
    await run(event);
  } catch (error) {
    notify(error.message);
  }
};

/** A narrow screen shows the side panels as drawers, one at a time. */
export function showPanel(name) {
  $("#tavern").dataset.panel = name;
  $("#show-library").ariaExpanded = String(name === "library");
  $("#show-tavern").ariaExpanded = String(name === "tavern");
}

export const button = (label, run, properties = {}) => element("button", { className: "quiet", onclick: action(run), ...properties }, label);

export function iconButton(icon, label, run, properties = {}) {
  const created = button(label, run, { className: "icon", title: properties.ariaLabel ?? label, ...properties });
  created.dataset.icon = icon;
  return created;
}

export const showList = (selector, rows) => $(selector).replaceChildren(...rows.map((row) => element("li", {}, ...[row].flat())));
