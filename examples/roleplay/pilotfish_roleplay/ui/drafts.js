// Keeps what the player has typed across reloads: each chat's draft, and the messages that this tab is still sending.
import { keyOf } from "./activity.js";

const read = (storage, key) => JSON.parse(storage.getItem(key));

/** `text` is the next message. `edit` is the ID and the new text of an earlier one, and hides `text` while it lasts. */
export const draftOf = (chat) => ({ text: "", edit: null, ...read(localStorage, `draft ${keyOf(chat)}`) });

export function updateDraft(chat, fields) {
  const draft = { ...draftOf(chat), ...fields };
  if (draft.text || draft.edit) localStorage.setItem(`draft ${keyOf(chat)}`, JSON.stringify(draft));
  else dropDraft(chat);
}

export const dropDraft = (chat) => localStorage.removeItem(`draft ${keyOf(chat)}`);

export const outbox = {
  put: (sending) => sessionStorage.setItem(`sending ${sending.key}`, JSON.stringify(sending)),
  remove: (sending) => sessionStorage.removeItem(`sending ${sending.key}`),
  all: () => Object.keys(sessionStorage).filter((key) => key.startsWith("sending ")).map((key) => read(sessionStorage, key)),
};
