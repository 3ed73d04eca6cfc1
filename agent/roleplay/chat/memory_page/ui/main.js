// The key stays in this page's memory, and travels only in the Authorization header.
import { h } from "./dom.js";

const TIMEOUT_MS = 30_000;
const FACT_LENGTH_MAX = 1000;
const UNREACHABLE = "the server cannot be reached. Check your connection, and try again.";
const element = (id) => document.getElementById(id);
let key = "";
let openChat = null;
const echoes = new Map(); // the facts and passages that may repeat a forgotten text
let overview = { user: "", chats: [], facts: [] };

async function request(path, body) {
  const options = { headers: { Authorization: `Bearer ${key}` }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch(`/v1/${path}`, body ? { ...options, method: "POST", body: JSON.stringify(body) } : options).catch(() => null);
  const document = await response?.json().catch(() => null);
  if (!document || response.status >= 500) throw new Error(UNREACHABLE);
  if (response.status === 401) element("sign-in").hidden = false; // the key has expired, or has been revoked
  if (!response.ok) throw new Error(document.error?.message ?? document.detail);
  return document;
}

const memory = (action, body) => request(`memory/${encodeURIComponent(element("persona").value)}/${action}`, body);
const story = () => element("story").value;
const keyOf = ({ fact, conversation, message }) => JSON.stringify([fact, conversation, message]);
const day = (time) => new Date(time * 1000).toLocaleDateString();

/** A redraw has removed the focused button, so the keyboard goes on from its section. */
function keepPlace(section) {
  const place = section?.checkVisibility() ? section : document.querySelector("main");
  place.tabIndex = -1;
  place.focus({ preventScroll: true });
}

/** Wraps an event handler, so that its failure is shown. */
function reporting(handle) {
  return async (event) => {
    event.preventDefault();
    const section = event.target.closest("section");
    element("status").textContent = "";
    try {
      await handle();
    } catch (error) {
      element("status").textContent = `That did not work: ${error.message}`;
    }
    if (!document.activeElement.checkVisibility() || document.activeElement === document.body) keepPlace(section);
  };
}

/** The agent searches a long history in several requests. */
async function allRepetitions(first) {
  const pages = [first];
  while (pages.at(-1).rest) pages.push(await memory("repetitions", pages.at(-1).rest));
  const facts = pages.flatMap((page) => page.facts).map((fact) => ({ what: { fact: fact.id }, story: fact.story, row: factItem(fact) }));
  const messages = pages.flatMap((page) => page.messages).map(({ conversation, message }) => ({
    what: { conversation, message: message.id },
    story: overview.chats.find((chat) => chat.conversation === conversation)?.story,
    row: storedItem(conversation, message),
  }));
  return [...facts, ...messages];
}

function showEchoes() {
  element("echoes").replaceChildren(...[...echoes.values()].map(({ row }) => row));
  element("repeated").hidden = !echoes.size;
}

/** Those in other chats and stories are still stored. */
function dropEchoesIn({ conversation, story: name }) {
  for (const [id, echo] of echoes) if (name ? echo.story === name : echo.what.conversation === conversation) echoes.delete(id);
}

/** A reply often says again what the user has told the character. Such passages stay listed until they are forgotten too. */
async function remove(what, replacement) {
  const { repetitions } = await memory("forget", { ...what, replacement });
  const wasEcho = echoes.delete(keyOf(what));
  if (!repetitions) dropEchoesIn(what); // a whole chat or story has gone
  showEchoes();
  const done = replacement ? "Corrected" : "Forgotten";
  try {
    if (repetitions && !wasEcho) for (const found of await allRepetitions(repetitions)) echoes.set(keyOf(found.what), found);
    await refresh();
  } catch (error) {
    element("status").textContent = `${done} here, but other passages may repeat it, and could not be checked: ${error.message}`;
    return;
  } finally {
    showEchoes();
  }
  element("status").textContent = echoes.size ? `${done} here, but other passages may repeat it.` : `${done}.`;
  if (echoes.size) element("repeated-title").focus();
}

async function forget(what, warning) {
  if (confirm(warning)) await remove(what);
}

const TOO_LONG = `A fact can have up to ${FACT_LENGTH_MAX.toLocaleString()} characters. Please shorten it.`;
const isTooLong = (text) => [...text].length > FACT_LENGTH_MAX;

async function correct(what, text) {
  let content = prompt(what.fact ? "Correct this fact" : "Write what is true. It is pinned as a fact, and this passage is forgotten.", text)?.trim();
  while (content && content !== text && isTooLong(content)) content = prompt(TOO_LONG, content)?.trim();
  if (content && content !== text) await remove(what, content);
}

function withButton(row, label, run) {
  const button = h("button", {}, label);
  button.addEventListener("click", reporting(run));
  row.lastChild.before(button);
  return row;
}

function item(text, note, what, warning = `Forget "${text.slice(0, 200)}"? This cannot be undone.`) {
  const button = h("button", { class: "danger" }, "Forget");
  button.addEventListener("click", reporting(() => forget(what, warning)));
  return h("li", {}, h("div", {}, text, h("small", {}, note)), button);
}

function fill(id, items, emptyText) {
  element(id).replaceChildren(...(items.length ? items : [h("li", {}, h("small", {}, emptyText))]));
}

function passageItem({ conversation, id, author, author_name, content, time }) {
  const speaker = author_name || (author === overview.user ? "You" : author);
  const rowOf = author === overview.user ? correctableItem : item;
  return rowOf(content, `${speaker}, ${day(time)}`, { conversation, message: id });
}

function storedItem(conversation, message) {
  return passageItem({ ...message, conversation, content: message.texts.join("\n\n") || "(An attachment or a tool call)" });
}

const correctableItem = (text, note, what) => withButton(item(text, note, what), "Correct", () => correct(what, text));
const recalledFactItem = ({ id, content }) => correctableItem(content, "Fact", { fact: id });
const factItem = ({ id, content, story: name }) => correctableItem(content, name ? `In the story ${name}` : "In every story", { fact: id });

/** A chat without a title is listed under its name, which is generated unless its client chose one. */
const titleOf = ({ conversation, title }) => (conversation.endsWith(`/${title}`) && /[0-9a-f]{8}/.test(title) ? "Untitled chat" : title);

function chatItem(chat) {
  const { conversation, time } = chat;
  const warning = `Delete "${titleOf(chat)}" from the character's memory? Delete it in your chat client too, or its next message stores it again.`;
  return withButton(item(titleOf(chat), day(time), { conversation }, warning), "Show", async () => {
    await showChat({ conversation, before: "" });
    element("chat-title").focus();
    element("chat-title").scrollIntoView();
  });
}

/** Shows a page of everything that a chat has stored, including the text that its client has since left out or replaced. */
async function showChat(chat) {
  const listed = overview.chats.find((one) => one.conversation === chat?.conversation && one.story === story());
  openChat = listed ? chat : null;
  element("chat").hidden = !openChat;
  if (!openChat) return;
  const { conversation, before } = openChat;
  const { messages, earlier } = await memory("messages", { conversation, before });
  fill("messages", messages.map((one) => storedItem(conversation, one)), "Nothing is stored here.");
  element("chat-title").textContent = titleOf(listed);
  element("chat-size").textContent = `${messages.length} ${messages.length === 1 ? "message" : "messages"}${earlier || before ? " on this page" : ""}.`;
  element("earlier").hidden = !earlier;
  element("earlier").value = earlier;
}

async function showRecalled() {
  const question = element("question").value.trim();
  if (!question) return element("recalled").replaceChildren();
  const { facts, passages } = await memory("recall", { question, story: story() });
  const items = [...facts.map(recalledFactItem), ...passages.map(passageItem)];
  fill("recalled", items, "Nothing would be recalled.");
}

async function showStory() {
  const facts = overview.facts.filter((fact) => !fact.story || fact.story === story());
  fill("facts", facts.map(factItem), "No facts yet.");
  fill("chats", overview.chats.filter((chat) => chat.story === story()).map(chatItem), "No chats yet.");
  element("forget-story").hidden = !story();
  await showChat(openChat);
  await showRecalled();
}

async function refresh() {
  overview = await memory("overview");
  const chosen = story();
  const names = new Set(["", ...[...overview.chats, ...overview.facts].map((one) => one.story)]);
  element("story").replaceChildren(...[...names].map((name) => h("option", { value: name }, name || "No story")));
  element("story").value = names.has(chosen) ? chosen : "";
  await showStory();
  if (overview.more) element("status").textContent = "Only some of your chats and facts are listed. Ask a question to find the others.";
}

/** The list lacks deleted characters, whose chats remain, and those beyond the first hundred. The user can type their names. */
async function choosePersona() {
  const select = element("persona");
  for (const id of ["recalled", "facts", "chats"]) element(id).replaceChildren();
  echoes.clear();
  showEchoes();
  await showChat(null);
  if (!select.value) {
    const name = prompt("The character's name, as in your chat client");
    if (name) select.prepend(h("option", { value: name }, name));
    select.selectedIndex = 0;
  }
  if (!select.value) throw new Error("no character is chosen");
  await refresh();
}

async function signIn() {
  key = element("key").value.replace(/[^!-~]|["'`]/g, ""); // a copied key often brings quotes or invisible characters along
  const { data } = await request("models");
  const options = data.map(({ id }) => h("option", { value: id }, id));
  element("persona").replaceChildren(...options, h("option", { value: "" }, "Another character…"));
  await choosePersona();
  element("sign-in").hidden = true;
  document.querySelector("main").hidden = false;
}

async function pin() {
  const content = element("fact").value.trim();
  if (!content) return;
  if (isTooLong(content)) return void (element("status").textContent = TOO_LONG);
  await memory("pin", { content, story: story() });
  element("fact").value = "";
  await refresh();
}

const forgetStory = () => forget({ story: story() }, `Delete all chats and facts of the story "${story()}"?`);
element("sign-in").addEventListener("submit", reporting(signIn));
element("persona").addEventListener("change", reporting(choosePersona));
element("story").addEventListener("change", reporting(showStory));
element("ask").addEventListener("submit", reporting(showRecalled));
element("pin").addEventListener("submit", reporting(pin));
element("forget-story").addEventListener("click", reporting(forgetStory));
element("earlier").addEventListener("click", reporting(() => showChat({ ...openChat, before: element("earlier").value })));
