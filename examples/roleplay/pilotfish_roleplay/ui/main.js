import { startActivity } from "./activity.js";
import { erase, isErasing, leaveAsRefused, request, token } from "./api.js";
import { refreshCast, startCast } from "./cast.js";
import { loadCharacters } from "./characters.js";
import { startChat } from "./chat.js";
import { resumeSending, startComposer } from "./composer.js";
import { COMMON_ROOM } from "./conversation.js";
import { call, pause } from "./data.js";
import { $, OFFLINE, action, ask, button, element, notify, showList, showPanel } from "./dom.js";
import { showSignInCode, waitAtDoor } from "./door.js";
import { showChats, startLibrary } from "./library.js";

const UNAUTHORIZED = 4401;
const MEMORIES_SHOWN = 5;
const REFRESH_MS = 1000;
const showStatus = (textContent, className = "") => Object.assign($("#status"), { textContent, className, hidden: false });
let socket;
let accountRequests = 0;
let refreshTimer;

async function showAccount() {
  const number = ++accountRequests;
  const { gold, items, prices, model } = await request("GET", "account");
  if (number !== accountRequests) return; // a newer response is on its way
  const buy = (item, price) => button(`Buy for ${price}`, () => request("POST", "purchases", { item }).then(showAccount), { key: item });
  $("#model").textContent = model ? `Model: ${model}` : "Replies follow a script until you name a model.";
  $("#gold").textContent = `${gold} gold`;
  showList("#shop", Object.entries(prices).map(([item, price]) => [item, items.includes(item) ? element("i", {}, "owned") : buy(item, price)]));
}

async function showMemories() {
  const path = `personas/${COMMON_ROOM.persona}`;
  const { memories } = await call("POST", `${path}/recall`, {}, { limit: MEMORIES_SHOWN });
  const forget = (id) => button("Forget", () => call("DELETE", `${path}/memories`, { id }).then(showMemories), { key: `Forget ${id}` });
  showList("#memories", memories.map(({ id, content }) => [content, forget(id)]));
}

/** After a conversation has changed, and at most once a second. */
function refreshLists() {
  refreshTimer ??= setTimeout(() => {
    refreshTimer = undefined;
    if (!isErasing()) action(() => Promise.all([showChats(), showMemories()]))();
  }, REFRESH_MS);
}

// One function for each field that the server pushes.
const views = {
  room({ players, tunes, tune }) {
    showList("#players", players);
    if (!$("#music").length) $("#music").append(...tunes.map((name) => new Option(name)));
    $("#music").value = tune;
  },
  moods(moods) {
    for (const [place, levels] of Object.entries(moods)) {
      showList(`#${place}-mood`, Object.entries(levels).sort().map(([name, level]) => `${name} ${Math.round(level * 100)}%`));
    }
  },
  regions({ own, connected, lost }) {
    if (lost.length) showStatus(`Region ${own}: cut off from ${lost.join(", ")}`, "warning");
    else showStatus(connected.length ? `Region ${own}: connected to ${connected.join(", ")}` : "Online");
  },
};

function connect() {
  socket = new WebSocket(`${location.origin.replace("http", "ws")}/api/live`);
  socket.onopen = () => {
    socket.send(token());
    if ($("#notice").textContent === OFFLINE) notify("");
    action(showAccount)();
  };
  socket.onmessage = ({ data }) => Object.entries(JSON.parse(data)).forEach(([field, value]) => views[field](value));
  socket.onclose = ({ code }) => {
    if (code === UNAUTHORIZED) return leaveAsRefused();
    showStatus("Reconnecting…", "warning");
    setTimeout(connect, 1000);
  };
}

async function exportAccount() {
  const exported = await request("GET", "account/export");
  const href = URL.createObjectURL(new Blob([JSON.stringify(exported, null, 2)], { type: "application/json" }));
  element("a", { href, download: "tavern-export.json" }).click();
  if (!exported.complete) notify("A region is out of reach, so the export may lack what you did there most recently.");
}

async function eraseAccount() {
  if (!(await ask("Erase your account, messages and the characters' memories of you in every region? This cannot be undone.", "Erase"))) return;
  socket.onclose = null;
  socket.close();
  try {
    await erase();
  } catch (error) {
    connect();
    throw error;
  }
}

async function waitForTavern() {
  for (let attempt = 1; ; attempt++) {
    try {
      await loadCharacters();
      return attempt > 1 && notify("");
    } catch (error) {
      notify(error.message);
      await pause();
    }
  }
}

async function enter() {
  await waitAtDoor();
  await waitForTavern();
  $("#door").hidden = true;
  $("#tavern").hidden = false;
  connect();
  const [user] = token().split(".");
  startActivity(user, refreshLists, action(refreshCast));
  startComposer(user, refreshLists);
  startChat(user, refreshLists);
  startCast(refreshLists);
  startLibrary(user);
  resumeSending();
  await request("POST", "token"); // shows the reason if the agent cannot issue any
}

notify(sessionStorage.getItem("notice") ?? "");
sessionStorage.removeItem("notice");
$("#music").onchange = () => socket.send($("#music").value);
$("#show-library").onclick = () => showPanel("library");
$("#show-tavern").onclick = () => showPanel("tavern");
$("#shade").onclick = () => showPanel("chat");
$("#notice").onclick = () => notify("");
document.addEventListener("keydown", ({ key }) => key === "Escape" && showPanel("chat"));
$("#export").onclick = action(exportAccount);
$("#other-device").onclick = () => showSignInCode({ isLeaving: false });
$("#sign-out").onclick = () => showSignInCode({ isLeaving: true });
$("#erase").onclick = action(eraseAccount);
addEventListener("online", () => $("#notice").textContent === OFFLINE && notify(""));
action(enter)();
