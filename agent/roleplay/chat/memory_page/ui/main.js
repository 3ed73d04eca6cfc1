// The key stays in this page's memory, and travels only in the Authorization header.
import { h } from "./dom.js";

const TIMEOUT_MS = 30_000;
const element = (id) => document.getElementById(id);
let key = "";
let openChat = null;
let forgotten = ""; // the text whose repetitions are offered
let overview = { user: "", chats: [], facts: [] };

async function request(path, body) {
  const options = { headers: { Authorization: `Bearer ${key}` }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch(`/v1/${path}`, body ? { ...options, method: "POST", body: JSON.stringify(body) } : options);
  const document = await response.json();
  if (!response.ok) throw new Error(document.error?.message ?? document.detail);
  return document;
}

const memory = (action, body) => request(`memory/${encodeURIComponent(element("persona").value)}/${action}`, body);
const story = () => element("story").value;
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

/** The words by which another passage shows that it repeats this text: long ones, numbers, and names. */
function tellingWords(text) {
  const words = [...new Intl.Segmenter(undefined, { granularity: "word" }).segment(text)].filter((one) => one.isWordLike);
  const isTelling = ({ segment }, index) => segment.length > 4 || /\d|[^\p{Script=Latin}]{2}/u.test(segment) || (index && /^\p{Lu}./u.test(segment));
  return words.filter(isTelling).map(({ segment }) => segment.toLowerCase());
}

/** A reply often says again what the user has just told the character. Returns how many passages may. */
async function showEchoes() {
  const { facts, passages } = forgotten ? await memory("recall", { question: forgotten.slice(0, 16_000), story: story() }) : { facts: [], passages: [] };
  const repeats = ({ content }) => tellingWords(forgotten).some((word) => content.toLowerCase().includes(word));
  const items = [...facts.filter(repeats).map(recalledFactItem), ...passages.filter(repeats).map(passageItem)];
  element("echoes").replaceChildren(...items);
  element("repeated").hidden = !items.length;
  return items.length;
}

async function forget(what, text, warning) {
  if (!confirm(warning)) return;
  await memory("forget", what);
  const isEcho = element("echoes").textContent.includes(text);
  if (!isEcho) forgotten = what.fact || what.message ? text : "";
  await refresh();
  const hasEchoes = await showEchoes();
  element("status").textContent = hasEchoes ? "Forgotten here, but other passages may repeat it." : "Forgotten.";
  if (hasEchoes) element("repeated-title").focus();
}

/** The new text is stored first, so that a failure loses nothing. */
async function correct(fact) {
  const content = prompt("Correct this fact", fact.content)?.trim();
  if (!content || content === fact.content) return;
  const { id } = await memory("pin", { content, story: fact.story });
  if (id !== fact.id) await memory("forget", { fact: fact.id });
  await refresh();
  element("status").textContent = "Corrected.";
}

function withButton(row, label, run) {
  const button = h("button", {}, label);
  button.addEventListener("click", reporting(run));
  row.lastChild.before(button);
  return row;
}

function item(text, note, what, warning = `Forget "${text.slice(0, 200)}"? This cannot be undone.`) {
  const button = h("button", { class: "danger" }, "Forget");
  button.addEventListener("click", reporting(() => forget(what, text, warning)));
  return h("li", {}, h("div", {}, text, h("small", {}, note)), button);
}

function fill(id, items, emptyText) {
  element(id).replaceChildren(...(items.length ? items : [h("li", {}, h("small", {}, emptyText))]));
}

function passageItem({ conversation, id, author, author_name, content, time }) {
  const speaker = author_name || (author === overview.user ? "You" : author);
  return item(content, `${speaker}, ${day(time)}`, { conversation, message: id });
}

const recalledFactItem = ({ id, content }) => item(content, "Fact", { fact: id });

function factItem(fact) {
  return withButton(item(fact.content, fact.story ? "In this story" : "In every story", { fact: fact.id }), "Correct", () => correct(fact));
}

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
  const contentOf = ({ texts }) => texts.join("\n\n") || "(An attachment or a tool call)";
  fill("messages", messages.map((one) => passageItem({ ...one, conversation, content: contentOf(one) })), "Nothing is stored here.");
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
  forgotten = "";
  await showEchoes();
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
  await memory("pin", { content: element("fact").value, story: story() });
  element("fact").value = "";
  await refresh();
}

const forgetStory = () => forget({ story: story() }, story(), `Delete all chats and facts of the story "${story()}"?`);
element("sign-in").addEventListener("submit", reporting(signIn));
element("persona").addEventListener("change", reporting(choosePersona));
element("story").addEventListener("change", reporting(showStory));
element("ask").addEventListener("submit", reporting(showRecalled));
element("pin").addEventListener("submit", reporting(pin));
element("forget-story").addEventListener("click", reporting(forgetStory));
element("earlier").addEventListener("click", reporting(() => showChat({ ...openChat, before: element("earlier").value })));
