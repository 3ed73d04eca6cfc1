// Deletes messages and chats. Whatever takes more than the text that the player pointed at asks first.
import { call } from "./data.js";
import { ask, counted } from "./dom.js";
import { dropDraft } from "./drafts.js";

const versionsOf = (message) => message.alternatives?.length || 1;

/** In a private chat, the later messages belong to the version that they followed. */
async function deleteVersion(chat, message) {
  const later = chat.isGroup ? [] : chat.messages.filter((other) => other.position > message.position);
  if (later.length && !(await ask(`Delete this version, and the ${counted(later.length, "message")} after it?`, "Delete them"))) return;
  await chat.call("DELETE", "messages", { id: message.id, alternative: message.selected });
}

/** A reply and a memory may quote the message, so they go with it. */
export async function deleteMessage(chat, message, user) {
  if (versionsOf(message) > 1) return deleteVersion(chat, message);
  const replies = chat.messages.filter((other) => other.reply_to === message.id && (!chat.isGroup || other.id.startsWith(`${user}/`)));
  const count = replies.reduce((sum, reply) => sum + versionsOf(reply), 0);
  const followers = count > 1 && !chat.isGroup ? ", with all that followed the versions that are not shown" : "";
  if (count && !(await ask(`Delete this message and its ${counted(count, "reply", "replies")}${followers}?`, "Delete them"))) return;
  if (message.id.startsWith(`${user}/`)) await call("DELETE", chat.path("memories"), { id: message.id });
  for (const { id } of [...replies, message]) await chat.call("DELETE", "messages", { id });
}

/** Returns whether the player went through with it. */
export async function deleteChat(chat) {
  const size = `${chat.more ? "more than " : ""}${counted(chat.messages.length, "message")}`;
  if (!(await ask(`Delete this chat of ${size}, its other versions, and what the character remembers from it?`, "Delete it"))) return false;
  await chat.delete();
  dropDraft(chat);
  await call("POST", chat.path("forget"), {}, { where: { chat: chat.id } });
  return true;
}
