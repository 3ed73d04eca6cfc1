// The list of characters, and the dialog in which the player reads, updates or removes one.
import { announce } from "./activity.js";
import { request } from "./api.js";
import { characters, importCard, loadCharacters, portrait } from "./characters.js";
import { followCast, openChat } from "./chat.js";
import { $, action, ask, counted, element, iconButton, once, showList } from "./dom.js";

let onChanged;

async function startWith(character) {
  const { conversation } = await request("POST", "chats", { character });
  openChat({ persona: character, id: conversation });
  announce();
}

async function showDetails(id) {
  const { name, text, is_imported: isImported, chats } = await request("GET", `characters/${id}`);
  $("#character-name").textContent = name;
  $("#character-text").textContent = text || "This card has no description.";
  $("#update-character").hidden = $("#remove-character").hidden = !isImported;
  $("#update-character").onclick = () => chooseCards(id);
  $("#remove-character").onclick = action(() => remove(id, name, chats));
  $("#character").showModal();
  $("#character .primary").focus();
}

async function remove(id, name, chats) {
  if (!(await ask(`Remove ${name}, and delete your ${counted(chats, "chat")} with them?`, "Remove"))) return;
  await request("DELETE", `characters/${id}`);
  await refreshCast();
  announce("characters");
}

function row({ id, name }) {
  const properties = { className: "entry", value: `Start with ${id}`, onclick: action(once(() => startWith(id))) };
  const start = element("button", properties, portrait(id), element("b", {}, name));
  return [start, iconButton("menu", `About ${name}`, () => showDetails(id), { key: `About ${id}` })];
}

const showCast = () => showList("#characters", [...characters.values()].map(row));

export async function refreshCast() {
  const before = new Map(characters);
  await loadCharacters();
  showCast();
  if (JSON.stringify([...before]) === JSON.stringify([...characters])) return;
  followCast([...before.keys()].filter((id) => !characters.has(id)));
  onChanged();
}

/** A card that cannot be read fails alone. */
async function importCards(replaced) {
  const files = [...$("#card").files];
  $("#card").value = "";
  const failures = [];
  for (const file of files) await importCard(file, replaced).catch((error) => failures.push(`${file.name}: ${error.message}`));
  announce("characters");
  await refreshCast();
  if (failures.length) throw new Error(failures.join("\n"));
}

function chooseCards(replaced = "") {
  Object.assign($("#card"), { multiple: !replaced, onchange: action(() => importCards(replaced)) }).click();
}

export function startCast(onAnyChange) {
  onChanged = onAnyChange;
  $("#import").onclick = () => chooseCards();
  $("#card").onchange = action(() => importCards(""));
  showCast();
}
