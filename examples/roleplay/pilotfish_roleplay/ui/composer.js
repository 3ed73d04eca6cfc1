// The field in which the player writes and edits.
import { keyOf } from "./activity.js";
import { request } from "./api.js";
import { requireCharacter } from "./characters.js";
import { Conversation } from "./conversation.js";
import { call, currentSession, randomId } from "./data.js";
import { $, action } from "./dom.js";
import { draftOf, outbox, updateDraft } from "./drafts.js";

let user;
let onReplied;
let chat;
let editedId = null;
let unconfirmed = null; // the last send, until the agent has confirmed it
let isLeaving = false; // a reload fails the requests in flight, which the next page repeats

export async function reply({ persona, id: conversation }, message, options = {}) {
  await request("POST", "replies", { character: persona, conversation, message, session: currentSession(), ...options });
  onReplied();
}

function show() {
  const { text, edit: edited } = draftOf(chat);
  editedId = edited?.id ?? null;
  $("#line").value = edited?.text ?? text;
  $("#say").textContent = edited ? "Save" : "Say";
  $("#cancel").hidden = !edited;
}

function keepDraft() {
  const text = $("#line").value;
  updateDraft(chat, editedId ? { edit: { id: editedId, text } } : { text });
}

export function edit(message) {
  updateDraft(chat, { edit: message && { id: message.id, text: message.content } });
  show();
  $("#line").focus();
}

export function composeFor(opened) {
  chat = opened;
  show();
}

/** Put a message that was not sent back into its chat's draft, before what the player has typed since. */
function restore({ to, content, edited }) {
  const since = draftOf(to).text;
  updateDraft(to, edited ? { edit: { id: edited, text: content } } : { text: since ? `${content}\n${since}` : content });
  if (keyOf(to) === keyOf(chat)) show();
}

/** Editing a question starts a branch, except in the group chat, where that would hide what the others have said. */
async function store(sending, conversation, id) {
  const { content, edited, key } = sending;
  $("#say").disabled = true;
  try {
    await requireCharacter(conversation.persona);
    await conversation.add(edited && !conversation.isGroup ? { content, alternative_to: id, branch: true } : { content, id }, key);
    outbox.put({ ...sending, isStored: true });
    unconfirmed = null;
  } catch (error) {
    if (!isLeaving) restore(sending);
    throw error;
  } finally {
    $("#say").disabled = false;
  }
}

/** Both steps can be repeated, so a page that finds them unfinished after a reload does. */
async function deliver(sending) {
  const { to, content, edited, key } = sending;
  const conversation = new Conversation(to.persona, to.id);
  const id = edited ?? `${user}/${key}`;
  outbox.put(sending);
  try {
    if (!sending.isStored) await store(sending, conversation, id);
    if (!edited || !conversation.isGroup) await reply(to, id, { is_new: true });
    else await call("POST", conversation.path("memories"), {}, { id, content, metadata: { chat: to.id } });
  } finally {
    if (!isLeaving) outbox.remove(sending);
  }
}

async function submit() {
  const [to, edited, content] = [{ persona: chat.persona, id: chat.id }, editedId, $("#line").value.trim()];
  if (!content || $("#say").disabled) return;
  // The first attempt may have arrived although its response was lost, so a repetition keeps its ID.
  const what = JSON.stringify([to, edited, content]);
  if (unconfirmed?.what !== what) unconfirmed = { what, key: randomId() };
  updateDraft(to, edited ? { edit: null } : { text: "" }); // at once, or it would clear what the player types next
  show();
  $("#line").focus();
  await deliver({ to, content, edited, key: unconfirmed.key });
}

export function resumeSending() {
  for (const sending of outbox.all()) action(() => deliver(sending))();
}

export function startComposer(userId, onAnyReply) {
  [user, onReplied] = [userId, onAnyReply];
  $("#composer").onsubmit = action(submit);
  $("#line").oninput = keepDraft;
  $("#line").onkeydown = (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    $("#composer").requestSubmit();
  };
  $("#cancel").onclick = () => edit(null);
  addEventListener("pagehide", () => (isLeaving = true));
  addEventListener("pageshow", () => (isLeaving = false));
}
