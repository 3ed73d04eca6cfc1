// Shows the open conversation, and writes the player's messages into it. Only a reply needs the backend.
import { keyOf } from "./activity.js";
import { request } from "./api.js";
import { nameOf, portrait } from "./characters.js";
import { Conversation } from "./conversation.js";
import { call, currentSession, randomId } from "./data.js";
import { $, action, element, iconButton, showPanel } from "./dom.js";
import { markdown } from "./markdown.js";

export const COMMON_ROOM = { persona: "innkeeper", id: "common-room" };
const TITLE_LENGTH = 60;
let user;
let onChanged;
let chat;
let editing = null;
let wanted = ""; // a message that a search has found
let tapped = ""; // the message whose buttons a tap has shown
let endTop = 0; // tells a reader who has scrolled up from a view that a phone's keyboard has shortened
const articles = new Map();
const unfolded = new Set(); // the messages whose reasoning is shown

const isStreaming = (message) => message.status === "streaming";
const isGroup = () => chat.id === COMMON_ROOM.id;
const isQuestion = (message) => message.author.startsWith("user-");
const mayChange = (message) => !isGroup() || message.id.startsWith(`${user}/`);
const memoriesPath = ({ persona }, action) => `personas/${encodeURIComponent(persona)}/${action}`;

async function reply({ persona, id: conversation }, message, options = {}) {
  await request("POST", "replies", { character: persona, conversation, message, session: currentSession(), ...options });
  onChanged();
}

/** A reply and a memory may quote the message, so they go with it. */
async function remove(message) {
  const [from, replies] = [chat, chat.messages.filter((other) => other.reply_to === message.id && mayChange(other))];
  if (message.id.startsWith(`${user}/`)) await call("DELETE", memoriesPath(from, "memories"), { id: message.id });
  for (const { id } of [...replies, message]) await from.call("DELETE", "messages", { id });
}

/** In a private chat, each version keeps the messages that followed it. */
function versionControls({ id, alternatives = [], selected }) {
  if (alternatives.length < 2) return [];
  const index = alternatives.findIndex((one) => one.id === selected);
  const select = (one) => chat.call("PATCH", "messages", { id }, { selected: one.id, branch: !isGroup() });
  const step = (icon, label, ariaLabel, one) => iconButton(icon, label, () => select(one), { ariaLabel, disabled: !one });
  return [
    step("previous", "‹", "Previous version", alternatives[index - 1]),
    `${index + 1}/${alternatives.length}`,
    step("next", "›", "Next version", alternatives[index + 1]),
  ];
}

function controls(message, isAnswered) {
  if (isStreaming(message) || !mayChange(message)) return [];
  const found = versionControls(message);
  if (message.author === user && message.id.startsWith(`${user}/`)) {
    if (!isAnswered) found.push(iconButton("retry", "Ask again", () => reply(chat, message.id)));
    found.push(iconButton("edit", "Edit", () => edit(message)));
  } else if (message.reply_to) {
    if (message.status) found.push(iconButton("play", "Continue", () => reply(chat, message.reply_to, { continues: true })));
    found.push(iconButton("retry", "Regenerate", () => reply(chat, message.reply_to)));
  }
  return [...found, iconButton("trash", "Delete", () => remove(message))];
}

function keepingScrollAtEnd(change) {
  const scroller = $("#scroller");
  const wasAtEnd = scroller.scrollTop === endTop || scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 40;
  change();
  if (wasAtEnd) scroller.scrollTop = scroller.scrollHeight;
  endTop = wasAtEnd ? scroller.scrollTop : -1;
}

/** Reasoning is the only kind of part that this app writes. */
function fill(article, { content, parts = [] }) {
  const [, reasoning, text] = article.children;
  reasoning.hidden = !parts.length;
  reasoning.lastChild.data = parts.map((part) => part.text).join("");
  text.replaceChildren(...markdown(content));
}

function heading(message) {
  const name = message.author_name ?? message.author;
  const label = element("b", {}, message.status && !isStreaming(message) ? `${name} · ${message.status}` : name);
  const picture = isQuestion(message) ? element("i", { className: "portrait", ariaHidden: "true" }, [...name][0]) : portrait(message.author);
  return element("header", {}, picture, label);
}

function showButtonsOf(messageId) {
  tapped = messageId;
  for (const [id, article] of articles) article.classList.toggle("tapped", id === tapped);
}

function articleOf(message, isAnswered) {
  const { id } = message;
  const ontoggle = ({ target }) => (target.open ? unfolded.add(id) : unfolded.delete(id));
  const reasoning = element("details", { open: unfolded.has(id), ontoggle }, element("summary", {}, "Reasoning"), "");
  const bubble = element("div", { className: "bubble", onclick: () => showButtonsOf(id === tapped ? "" : id) });
  const footer = element("footer", {}, ...controls(message, isAnswered));
  const article = element("article", { ariaBusy: String(isStreaming(message)) }, heading(message), reasoning, bubble, footer);
  article.classList.toggle("own", message.author === user);
  article.classList.toggle("persona", !isQuestion(message));
  article.classList.toggle("tapped", id === tapped);
  fill(article, message);
  return article;
}

function render() {
  const { messages } = chat;
  const answered = new Set(messages.map((message) => message.reply_to));
  articles.clear();
  for (const message of messages.filter((one) => one.content || one.status)) {
    articles.set(message.id, articleOf(message, answered.has(message.id)));
  }
  const title = isGroup() ? "Common room" : chat.metadata.title || nameOf(chat.persona);
  $("#title").replaceChildren(portrait(chat.persona), element("span", {}, title));
  $("#stop").hidden = !messages.some(isStreaming);
  keepingScrollAtEnd(() => {
    $("#story").replaceChildren(...articles.values());
    $("#earlier").hidden = !chat.more;
  });
}

function renderTokens(message) {
  if (message.status !== "streaming") return render();
  keepingScrollAtEnd(() => fill(articles.get(message.id), message));
}

async function reveal(id) {
  const from = chat;
  while (from === chat && from.more && !from.messages.some((message) => message.id === id)) await from.loadEarlier();
  render();
  articles.get(id)?.classList.add("found");
  articles.get(id)?.scrollIntoView({ block: "center" });
}

function edit(message) {
  editing = message;
  $("#line").value = message?.content ?? "";
  $("#say").textContent = message ? "Save" : "Say";
  $("#cancel").hidden = !message;
  $("#line").focus();
}

/** Editing a question starts a branch, except in the group chat, where that would hide what the others have said. */
async function submit() {
  const [to, edited, content] = [chat, editing, $("#line").value.trim()];
  if (!content || $("#say").disabled) return;
  const id = edited?.id ?? `${user}/${randomId()}`;
  const startsBranch = edited && !isGroup();
  $("#say").disabled = true;
  edit(null); // at once, or it would clear what the player types next
  try {
    await to.add(startsBranch ? { content, alternative_to: id, branch: true } : { content, id });
  } catch (error) {
    if (to === chat) edit(edited);
    $("#line").value = content;
    throw error;
  } finally {
    $("#say").disabled = false;
  }
  const title = [...content].slice(0, TITLE_LENGTH).join("");
  if (to.id !== COMMON_ROOM.id && !to.metadata.title) await to.call("PATCH", "conversations", {}, { metadata: { title } });
  if (!edited || startsBranch) await reply(to, id, { is_new: true });
  else await call("POST", memoriesPath(to, "memories"), {}, { id, content, metadata: { chat: to.id } });
}

async function showEarlier() {
  const scroller = $("#scroller");
  const fromEnd = scroller.scrollHeight - scroller.scrollTop;
  await chat.loadEarlier();
  render();
  scroller.scrollTop = scroller.scrollHeight - fromEnd;
}

async function deleteChat() {
  const deleted = chat;
  await deleted.call("DELETE", "conversations");
  await call("POST", memoriesPath(deleted, "forget"), {}, { where: { chat: deleted.id } });
  openChat(COMMON_ROOM);
}

/** A chat without messages is not listed yet, so its shortcut gets the mark. */
export function markOpenChat() {
  const entries = [...document.querySelectorAll("#library button")];
  const open = entries.findLast(({ value }) => value === keyOf(chat));
  for (const entry of entries) entry.ariaCurrent = String(entry === open);
}

/** The address names the conversation, so a reload returns to it. */
export function openChat({ persona, id }, messageId = "") {
  chat?.close();
  chat = new Conversation(persona, id);
  wanted = messageId;
  history.replaceState(null, "", `#${new URLSearchParams({ persona, id })}`);
  showPanel("chat");
  markOpenChat();
  $("#line").placeholder = `Message ${isGroup() ? "the common room" : nameOf(persona)}`;
  $("#delete-chat").hidden = isGroup();
  if (editing) edit(null);
  render();
  function onChange() {
    render();
    onChanged();
    if (wanted) action(() => reveal(wanted))();
    wanted = "";
  }
  action(() => chat.follow(onChange, renderTokens))();
}

export function startChat(userId, onAnyChange) {
  [user, onChanged] = [userId, onAnyChange];
  new ResizeObserver(() => keepingScrollAtEnd(() => {})).observe($("#scroller")); // such as when a phone's keyboard opens
  $("#composer").onsubmit = action(submit);
  $("#line").onkeydown = (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    $("#composer").requestSubmit();
  };
  $("#stop").onclick = action(() => chat.call("POST", "stop", { id: chat.messages.findLast(isStreaming).id }));
  $("#cancel").onclick = () => edit(null);
  $("#earlier").onclick = action(showEarlier);
  const shortcut = (to) => ({ value: keyOf(to), onclick: () => openChat(to) });
  Object.assign($("#common"), shortcut(COMMON_ROOM));
  Object.assign($("#private"), shortcut({ persona: COMMON_ROOM.persona, id: `${user}/private` }));
  $("#delete-chat").onclick = () => $("#confirm-deletion").showModal();
  $("#deletion-confirmed").onclick = action(deleteChat);
  const named = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  openChat(named.persona && named.id?.startsWith(`${user}/`) ? named : COMMON_ROOM);
}
