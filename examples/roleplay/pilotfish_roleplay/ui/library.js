// The list of recent chats, and the search through them.
import { keyOf, watchChats } from "./activity.js";
import { refreshCast } from "./cast.js";
import { characters, nameOf, portrait } from "./characters.js";
import { markOpenChat, openChat } from "./chat.js";
import { COMMON_ROOM } from "./conversation.js";
import { call } from "./data.js";
import { $, action, element, showList } from "./dom.js";

const SEARCH_DELAY_MS = 400;
let user;
let listings = 0;

const titleOf = ({ persona, id, metadata = {} }) => (id === COMMON_ROOM.id ? "The tavern's guests" : metadata.name || metadata.title || nameOf(persona));
const excerpt = (text) => text.replaceAll("*", "").slice(0, 120);

function entry(key, persona, title, text, open) {
  return element("button", { className: "entry", value: key, onclick: action(open) }, portrait(persona), element("b", {}, title), element("span", {}, excerpt(text)));
}

function chatEntry(chat) {
  return entry(keyOf(chat), chat.persona, titleOf(chat), chat.last_message?.content ?? "", () => openChat(chat));
}

async function recentChats() {
  const { conversations } = await call("GET", `users/${user}/conversations`);
  if (conversations.some(({ persona }) => !characters.has(persona))) await refreshCast(); // imported on another device
  watchChats(conversations);
  return conversations;
}

/** The chats whose title or character matches come before the messages that do. */
async function matchingEntries(query, chats) {
  const { matches } = await call("GET", `users/${user}/messages`, { query });
  const named = chats.filter((chat) => `${titleOf(chat)}\n${nameOf(chat.persona)}`.toLowerCase().includes(query.toLowerCase()));
  const messageEntry = ({ persona, conversation: id, message }) => {
    const chat = chats.find((one) => keyOf(one) === keyOf({ persona, id })) ?? { persona, id };
    return entry(`${keyOf(chat)} ${message.id}`, persona, titleOf(chat), message.content, () => openChat(chat, message.id));
  };
  return [...named.map(chatEntry), ...matches.map(messageEntry)];
}

export async function showChats() {
  const [number, query] = [++listings, $("#search").value.trim()];
  const chats = await recentChats();
  const entries = query ? await matchingEntries(query, chats) : chats.map(chatEntry);
  if (number !== listings) return; // a newer response is on its way
  showList("#chats", entries);
  markOpenChat();
}

export function startLibrary(userId) {
  user = userId;
  let timer;
  $("#search").oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(action(showChats), SEARCH_DELAY_MS);
  };
  action(showChats)();
}
