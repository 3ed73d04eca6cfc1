// The list of recent chats, the search through them, and the characters with whom a chat can start.
import { announce, keyOf, watchChats } from "./activity.js";
import { request } from "./api.js";
import { characters, importCard, loadCharacters, nameOf, portrait } from "./characters.js";
import { COMMON_ROOM, markOpenChat, openChat } from "./chat.js";
import { call } from "./data.js";
import { $, action, element, showList } from "./dom.js";

const SEARCH_DELAY_MS = 400;
let user;
let listings = 0;

const titleOf = (persona, id, title) => (id === COMMON_ROOM.id ? "The tavern's guests" : title || nameOf(persona));
const excerpt = (text) => text.replaceAll("*", "").slice(0, 120);

function entry(persona, title, text, open) {
  return element("button", { className: "entry", onclick: action(open) }, portrait(persona), element("b", {}, title), element("span", {}, excerpt(text)));
}

function chatEntry(chat) {
  const title = titleOf(chat.persona, chat.id, chat.metadata.title);
  const created = entry(chat.persona, title, chat.last_message?.content ?? "", () => openChat(chat));
  created.value = keyOf(chat);
  return created;
}

async function recentEntries() {
  const { conversations } = await call("GET", `users/${user}/conversations`);
  if (conversations.some(({ persona }) => !characters.has(persona))) await loadCharacters().then(showCharacters); // imported on another device
  watchChats(conversations);
  return conversations.map(chatEntry);
}

async function matchingEntries(query) {
  const { matches } = await call("GET", `users/${user}/messages`, { query });
  return matches.map(({ persona, conversation: id, message }) => entry(persona, titleOf(persona, id), message.content, () => openChat({ persona, id }, message.id)));
}

export async function showChats() {
  const [number, query] = [++listings, $("#search").value.trim()];
  const entries = await (query ? matchingEntries(query) : recentEntries());
  if (number !== listings) return; // a newer response is on its way
  const focused = $("#chats :focus")?.value;
  showList("#chats", entries);
  markOpenChat();
  if (focused) entries.find(({ value }) => value === focused)?.focus({ preventScroll: true });
}

async function startWith(character) {
  const { conversation } = await request("POST", "chats", { character });
  openChat({ persona: character, id: conversation });
  announce();
}

function showCharacters() {
  showList("#characters", [...characters.values()].map(({ id, name }) => entry(id, name, "", () => startWith(id))));
}

async function importCards() {
  const files = [...$("#card").files];
  $("#card").value = "";
  for (const file of files) {
    await importCard(file);
    showCharacters();
  }
}

export function startLibrary(userId) {
  user = userId;
  let timer;
  $("#search").oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(action(showChats), SEARCH_DELAY_MS);
  };
  $("#import").onclick = () => $("#card").click();
  $("#card").onchange = action(importCards);
  action(showChats)();
  showCharacters();
}
