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

export const OFFLINE = "The tavern is out of reach. Try again in a moment.";
export const counted = (count, one, many = `${one}s`) => `${count} ${count === 1 ? one : many}`;

/** Resolves to "yes" or "other", or to "" if the player declines or presses Escape. */
export function choose(question, agree, other, decline = "Cancel") {
  const dialog = $("#question");
  [dialog.returnValue, $("#question p").textContent, $("#agree").textContent, $("#decline").textContent] = ["", question, agree, decline];
  Object.assign($("#other"), { textContent: other, hidden: !other });
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue), { once: true }));
}

/** Resolves to whether the player agrees. */
export const ask = async (question, agree) => (await choose(question, agree, "", "Keep it")) === "yes";

const running = new Set();

/** An event handler that ignores the second half of a double click, and any repetition while it runs. */
export const once = (run, key = run) => async (event) => {
  if (event?.detail > 1 || running.has(key)) return;
  running.add(key);
  try {
    await run(event);
  } finally {
    running.delete(key);
  }
};

/** An event handler that shows its error to the player. */
export const action = (run) => async (event) => {
  if (event?.type === "submit") event.preventDefault();
  if (event && !(event.detail > 1)) notify("");
  try {
    await run(event);
  } catch (error) {
    notify(error.message);
  }
};

/** On a touch screen, focusing the composer would open the keyboard. */
const focusChat = () => $(matchMedia("(pointer: coarse)").matches ? "#scroller" : "#line").focus({ preventScroll: true });

/** If `change` removes or hides the focused button, the one that replaces it gets the focus, or else its panel or the chat. */
export function keepingFocus(change) {
  const focused = document.activeElement;
  const panel = focused.closest("#library, aside");
  change();
  if (focused.checkVisibility()) return;
  const alike = [...document.querySelectorAll("button:enabled")].filter((one) => one.value && one.value === focused.value && one.checkVisibility());
  const successor = alike.findLast(({ title }) => title === focused.title) ?? alike[0] ?? panel;
  if (successor?.checkVisibility()) successor.focus({ preventScroll: true });
  else focusChat();
}

/** A narrow screen shows the side panels as drawers, one at a time. */
export function showPanel(name) {
  $("#tavern").dataset.panel = name;
  if (name !== "chat") $(name === "library" ? "#library" : "aside").focus();
  else if (!document.activeElement.checkVisibility()) focusChat();
  $("#show-library").ariaExpanded = String(name === "library");
  $("#show-tavern").ariaExpanded = String(name === "tavern");
}

/** `key` names what the button does, since a redraw replaces the button itself. */
export function button(label, run, { key = "", ...properties } = {}) {
  return element("button", { className: "quiet", value: key, onclick: action(once(run, key || run)), ...properties }, label);
}

/** Change only the children that differ, so that the others keep the focus and the player's selection. */
export function showChildren(parent, children) {
  for (const old of [...parent.childNodes]) if (!children.includes(old)) old.remove();
  children.forEach((child, index) => parent.childNodes[index] === child || parent.insertBefore(child, parent.childNodes[index]));
}

export function iconButton(icon, label, run, properties = {}) {
  const created = button(label, run, { className: "icon", title: properties.ariaLabel ?? label, ...properties });
  created.dataset.icon = icon;
  return created;
}

export function showList(selector, rows) {
  keepingFocus(() => $(selector).replaceChildren(...rows.map((row) => element("li", {}, ...[row].flat()))));
}
