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

/** A narrow screen has room for one panel. */
export function showPanel(name) {
  $("#tavern").dataset.panel = name;
  for (const tab of $("#panels").children) tab.ariaPressed = String(tab.value === name);
}

export const button = (label, run, properties = {}) => element("button", { className: "quiet", onclick: action(run), ...properties }, label);
export const showList = (selector, rows) => $(selector).replaceChildren(...rows.map((row) => element("li", {}, ...[row].flat())));
