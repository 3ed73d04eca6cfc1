// Notices when the list of chats may have changed, without polling.
// It watches the newest chats themselves. For new and older chats, the player's devices signal each other through small documents.
import { call, randomId, watch } from "./data.js";
import { action } from "./dom.js";

const ACTIVITY = "documents/activity";
const CHATS_WATCHED = 4; // a player's tabs share 32 watches
const watched = new Map(); // by chat: the controller that ends its watch
let user;
let onActivity;

export const keyOf = ({ persona, id }) => JSON.stringify([persona, id]);

async function follow(path, query, signal, onPage = () => {}) {
  let cursor;
  for await (const page of watch(path, query, "", signal)) {
    if (page.cursor !== cursor) onActivity();
    onPage(page);
    cursor = page.cursor;
  }
}

/** `chats` are the listed ones, newest first. A tab in the background watches none. */
export function watchChats(chats) {
  const newest = document.hidden ? [] : chats.slice(0, CHATS_WATCHED);
  for (const [key, ending] of watched) {
    if (newest.map(keyOf).includes(key)) continue;
    ending.abort();
    watched.delete(key);
  }
  for (const chat of newest.filter((one) => !watched.has(keyOf(one)))) {
    const ending = new AbortController();
    watched.set(keyOf(chat), ending);
    action(() => follow(`personas/${encodeURIComponent(chat.persona)}/changes`, { conversation: chat.id, limit: 1 }, ending.signal))();
  }
}

/** Tell the other devices that this one has changed its "chats" or its "characters". If that fails, they catch up with the next change. */
export function announce(what = "chats") {
  call("PUT", `${ACTIVITY}/${user}%2F${what}`, {}, { change: randomId() }).catch(console.warn);
}

export function startActivity(userId, onAnyActivity, onCharacters) {
  [user, onActivity] = [userId, onAnyActivity];
  document.onvisibilitychange = onActivity;
  const onPage = ({ documents }) => documents.some(({ id, value }) => id === `${user}/characters` && value) && onCharacters();
  action(() => follow(ACTIVITY, { prefix: `${user}/` }, new AbortController().signal, onPage))();
}
