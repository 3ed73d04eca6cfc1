// Shows the selected conversation, and sends the player's messages.
import { request, stream } from "./api.js";
import { $, action, button, element } from "./dom.js";

const conversations = { common: { messages: new Map(), more: false }, private: { messages: new Map(), more: false } };
const sorted = (name) => [...conversations[name].messages.values()].sort((one, other) => (one.position < other.position ? -1 : 1));
const pathOf = (name, id) => `${name}/messages/${encodeURIComponent(id)}`;
let current = "common";
let editing = null;
let replying = null; // the conversation and message that the innkeeper is answering
let onMemoriesChanged;

/** Apply a change that the server pushed. */
export function applyChange({ conversation: name, reset, more, messages, deleted }) {
  const conversation = conversations[name];
  if (reset) Object.assign(conversation, { messages: new Map(), more });
  // An edit of a message before the loaded pages would otherwise leave a gap.
  const oldest = conversation.more && !reset ? sorted(name)[0]?.position : "";
  for (const message of messages) if (!oldest || message.position >= oldest) conversation.messages.set(message.id, message);
  for (const id of deleted) conversation.messages.delete(id);
  if (name === current) render();
}

function controls(message, isLast, isAnswered) {
  const [name, path] = [current, pathOf(current, message.id)];
  const remove = button("Delete", () => request("DELETE", path).then(onMemoriesChanged));
  const ask = (label, id) => (isLast ? [button(label, () => reply(name, id), { disabled: Boolean(replying) })] : []);
  if (!message.reply_to) return [...(isAnswered ? [] : ask("Ask again", message.id)), button("Edit", () => edit(message)), remove];
  const { alternatives } = message;
  const index = alternatives.indexOf(message.selected);
  const step = (label, ariaLabel, alternative) =>
    button(label, () => request("PUT", `${path}/selected`, { alternative }), { ariaLabel, disabled: !alternative });
  const versions = [
    step("‹", "Previous version", alternatives[index - 1]),
    `${index + 1}/${alternatives.length}`,
    step("›", "Next version", alternatives[index + 1]),
  ];
  return [...(alternatives.length ? versions : []), ...ask("Regenerate", message.reply_to), remove];
}

function keepingScrollAtEnd(change) {
  const scroller = $("#scroller");
  const wasAtEnd = scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 40;
  change();
  if (wasAtEnd) scroller.scrollTop = scroller.scrollHeight;
}

function render() {
  const messages = sorted(current);
  const lastAsked = messages.findLast((message) => message.is_own && !message.reply_to)?.id;
  const answered = new Set(messages.map((message) => message.reply_to));
  const article = (message) => {
    const isLast = (message.reply_to ?? message.id) === lastAsked;
    const header = element("header", {}, element("b", {}, message.author));
    if (message.is_own) header.append(...controls(message, isLast, answered.has(message.id) || replying?.id === message.id));
    const hidden = replying !== null && message.reply_to === replying.id; // the draft stands in for it
    return element("article", { className: message.reply_to ? "persona" : "", hidden }, header, element("p", {}, message.content));
  };
  keepingScrollAtEnd(() => {
    $("#story").replaceChildren(...messages.map(article));
    $("#earlier").hidden = !conversations[current].more;
    $("#draft").hidden = replying?.name !== current;
  });
  $("#say").disabled = Boolean(replying);
}

async function reply(name, id) {
  replying = { name, id };
  $("#draft p").textContent = "";
  render();
  try {
    for await (const { text, error } of stream("POST", `${pathOf(name, id)}/replies`)) {
      if (error) throw new Error(error);
      if (text) keepingScrollAtEnd(() => $("#draft p").append(text));
    }
  } finally {
    replying = null;
    render();
  }
}

function edit(message) {
  editing = message;
  $("#line").value = message?.content ?? "";
  $("#say").textContent = message ? "Save" : "Say";
  $("#cancel").hidden = !message;
  $("#line").focus();
}

async function submit() {
  const [name, edited, content] = [current, editing, $("#line").value];
  $("#say").disabled = true;
  try {
    const { id } = await request(edited ? "PUT" : "POST", edited ? pathOf(name, edited.id) : `${name}/messages`, { content });
    edit(null);
    onMemoriesChanged();
    if (!edited) await reply(name, id);
  } finally {
    render();
  }
}

async function showEarlier() {
  const [name, scroller] = [current, $("#scroller")];
  const page = await request("GET", `${name}/messages?${new URLSearchParams({ before: sorted(name)[0]?.position ?? "" })}`);
  const fromEnd = scroller.scrollHeight - scroller.scrollTop;
  for (const message of page.messages) conversations[name].messages.set(message.id, message);
  conversations[name].more = page.more;
  render();
  scroller.scrollTop = scroller.scrollHeight - fromEnd;
}

function show(name) {
  current = name;
  for (const other of Object.keys(conversations)) $(`#${other}`).ariaPressed = String(other === name);
  if (editing) edit(null);
  render();
  $("#scroller").scrollTop = $("#scroller").scrollHeight;
}

export function startChat(refreshMemories) {
  onMemoriesChanged = refreshMemories;
  $("#composer").onsubmit = action(submit);
  $("#cancel").onclick = () => edit(null);
  $("#earlier").onclick = action(showEarlier);
  for (const name of Object.keys(conversations)) $(`#${name}`).onclick = () => show(name);
}
