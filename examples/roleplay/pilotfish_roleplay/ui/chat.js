// Shows the open conversation.
import { keyOf } from "./activity.js";
import { nameOf, portrait } from "./characters.js";
import { composeFor, edit, reply } from "./composer.js";
import { COMMON_ROOM, Conversation } from "./conversation.js";
import { deleteChat, deleteMessage } from "./deletion.js";
import { $, action, element, iconButton, keepingFocus, once, showChildren, showPanel } from "./dom.js";
import { emphasisOnly, markdown } from "./markdown.js";

let user;
let onChanged;
let chat;
let wanted = ""; // a message that a search has found
let tapped = ""; // the message whose buttons a tap has shown
let endTop = 0; // tells a reader who has scrolled up from a view that a phone's keyboard has shortened
let articles = new Map();
const drawnFrom = new WeakMap(); // by article: all that decides its heading and buttons
const unfolded = new Set(); // the messages whose reasoning is shown

const isStreaming = (message) => message.status === "streaming";
const isQuestion = (message) => message.author.startsWith("user-");
const mayChange = (message) => !chat.isGroup || message.id.startsWith(`${user}/`);
const ownReply = () => chat.messages.findLast((message) => isStreaming(message) && mayChange(message));

/** In a private chat, each version keeps the messages that followed it. */
function versionControls({ id, alternatives = [], selected }) {
  if (alternatives.length < 2) return [];
  const index = alternatives.findIndex((one) => one.id === selected);
  const select = (one) => chat.call("PATCH", "messages", { id }, { selected: one.id, branch: !chat.isGroup });
  const key = `version ${id}`;
  const step = (icon, label, ariaLabel, one) => iconButton(icon, label, null, { key, ariaLabel, disabled: !one, onclick: action(() => select(one)) });
  return [
    step("previous", "‹", "Previous version", alternatives[index - 1]),
    `${index + 1}/${alternatives.length}`,
    step("next", "›", "Next version", alternatives[index + 1]),
  ];
}

/** A reply goes to the end of the chat, so only the last message can be asked again. */
function controls(message, isLast) {
  if (isStreaming(message) || !mayChange(message)) return [];
  const control = (icon, label, run) => iconButton(icon, label, run, { key: `${label} ${message.id}` });
  const found = versionControls(message);
  if (message.author === user && message.id.startsWith(`${user}/`)) {
    if (isLast) found.push(control("retry", "Ask again", () => reply(chat, message.id)));
    found.push(control("edit", "Edit", () => edit(current(message))));
  } else if (message.reply_to) {
    if (message.status) found.push(control("play", "Continue", () => reply(chat, message.reply_to, { continues: true })));
    found.push(control("retry", "Regenerate", () => reply(chat, message.reply_to)));
  }
  const trash = control("trash", "Delete", () => deleteMessage(chat, current(message), user));
  trash.value = ""; // or it would get the focus from a deleted version, and a second Enter would delete this one too
  return [...found, trash];
}

const current = (message) => chat.messages.find(({ id }) => id === message.id) ?? message;

function keepingScrollAtEnd(change) {
  const scroller = $("#scroller");
  const wasAtEnd = scroller.scrollTop === endTop || scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 40;
  change();
  if (wasAtEnd) scroller.scrollTop = scroller.scrollHeight;
  endTop = wasAtEnd ? scroller.scrollTop : -1;
}

/** Reasoning is the only kind of part that this app writes. */
function fill(article, message) {
  const { content, parts = [] } = message;
  const [, reasoning, text] = article.children;
  reasoning.hidden = !parts.length;
  reasoning.lastChild.data = parts.map((part) => part.text).join("");
  const blocks = isQuestion(message) ? emphasisOnly(content) : markdown(content);
  showChildren(text, blocks.map((block, index) => (block.isEqualNode(text.children[index] ?? null) ? text.children[index] : block)));
}

function heading(message) {
  const name = message.author_name ?? message.author;
  const label = element("b", {}, message.status && !isStreaming(message) ? `${name} · ${message.status}` : name);
  // Anyone can take any name, so the end of the account's ID tells players apart.
  if (chat.isGroup && isQuestion(message)) label.append(element("small", {}, ` #${message.author.slice(-4)}`));
  const picture = isQuestion(message) ? element("i", { className: "portrait", ariaHidden: "true" }, [...name][0]) : portrait(message.author);
  return element("header", {}, picture, label);
}

function showButtonsOf(messageId) {
  tapped = messageId;
  for (const [id, article] of articles) article.classList.toggle("tapped", id === tapped);
}

function articleOf(message, isLast) {
  const { id } = message;
  const ontoggle = ({ target }) => (target.open ? unfolded.add(id) : unfolded.delete(id));
  const reasoning = element("details", { open: unfolded.has(id), ontoggle }, element("summary", {}, "Reasoning"), "");
  const bubble = element("div", { className: "bubble", onclick: () => showButtonsOf(id === tapped ? "" : id) });
  const footer = element("footer", {}, ...controls(message, isLast));
  const article = element("article", { ariaBusy: String(isStreaming(message)) }, heading(message), reasoning, bubble, footer);
  article.classList.toggle("own", message.author === user);
  article.classList.toggle("persona", !isQuestion(message));
  article.classList.toggle("tapped", id === tapped);
  fill(article, message);
  return article;
}

function updatedArticle(message, isLast) {
  const { status, selected, author_name: name, alternatives = [] } = message;
  const state = JSON.stringify([status, selected, name, alternatives.map(({ id }) => id), isLast && isQuestion(message)]);
  const article = articles.get(message.id);
  if (article && drawnFrom.get(article) === state) {
    fill(article, message);
    return article;
  }
  const created = articleOf(message, isLast);
  drawnFrom.set(created, state);
  return created;
}

const render = () => keepingFocus(draw);

function draw() {
  const shown = chat.messages.filter((one) => one.content || one.status);
  const title = chat.isGroup ? "Common room" : chat.metadata.name || chat.metadata.title || nameOf(chat.persona);
  $("#title").replaceChildren(portrait(chat.persona), element("span", {}, title));
  $("#line").placeholder = `Message ${chat.isGroup ? "the common room" : nameOf(chat.persona)}`;
  $("#stop").hidden = !ownReply();
  $("#delete-chat").hidden = chat.isGroup;
  $("#rename").hidden = chat.isGroup || !shown.length;
  keepingScrollAtEnd(() => {
    articles = new Map(shown.map((message) => [message.id, updatedArticle(message, message === shown.at(-1))]));
    showChildren($("#story"), [...articles.values()]);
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

async function showEarlier() {
  const scroller = $("#scroller");
  const fromEnd = scroller.scrollHeight - scroller.scrollTop;
  await chat.loadEarlier();
  render();
  scroller.scrollTop = scroller.scrollHeight - fromEnd;
}

function askForName() {
  $("#chat-name").value = chat.metadata.name ?? "";
  $("#renaming").showModal();
}

function rename() {
  $("#renaming").close();
  return chat.call("PATCH", "conversations", {}, { metadata: { name: $("#chat-name").value.trim() } });
}

/** Show the characters' new names and portraits, and leave the chat of one that is among the `removed`. */
export function followCast(removed) {
  if (removed.includes(chat.persona)) return openChat(COMMON_ROOM);
  articles = new Map();
  render();
}

/** A chat without messages is not listed yet, so its shortcut gets the mark. */
export function markOpenChat() {
  const entries = [...document.querySelectorAll("#library button")];
  const open = entries.findLast(({ value }) => value === keyOf(chat));
  for (const entry of entries) entry.ariaCurrent = String(entry === open);
}

function showChat({ persona, id }, messageId = "") {
  chat?.close();
  const opened = (chat = new Conversation(persona, id));
  wanted = messageId;
  articles = new Map();
  showPanel("chat");
  markOpenChat();
  composeFor(chat);
  render();
  function onChange() {
    render();
    onChanged();
    action(() => opened.retitle(user))();
    if (wanted) action(() => reveal(wanted))();
    wanted = "";
  }
  action(() => opened.follow(onChange, renderTokens))();
}

/** The address names the conversation, so a reload and Back return to it. */
export function openChat({ persona, id }, messageId = "") {
  if (keyOf({ persona, id }) !== keyOf(chat)) history.pushState(null, "", `#${new URLSearchParams({ persona, id })}`);
  showChat({ persona, id }, messageId);
}

function showAddressedChat() {
  const named = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  showChat(named.persona && named.id?.startsWith(`${user}/`) ? named : COMMON_ROOM);
}

export function startChat(userId, onAnyChange) {
  [user, onChanged] = [userId, onAnyChange];
  new ResizeObserver(() => keepingScrollAtEnd(() => {})).observe($("#scroller")); // such as when a phone's keyboard opens
  $("#stop").onclick = action(() => chat.call("POST", "stop", { id: ownReply().id }));
  $("#earlier").onclick = action(once(showEarlier));
  const shortcut = (to) => ({ value: keyOf(to), onclick: () => openChat(to) });
  Object.assign($("#common"), shortcut(COMMON_ROOM));
  Object.assign($("#private"), shortcut({ persona: COMMON_ROOM.persona, id: `${user}/private` }));
  $("#rename").onclick = askForName;
  $("#renaming form").onsubmit = action(rename);
  $("#delete-chat").onclick = action(once(async () => (await deleteChat(chat)) && openChat(COMMON_ROOM)));
  addEventListener("popstate", showAddressedChat);
  showAddressedChat();
}
