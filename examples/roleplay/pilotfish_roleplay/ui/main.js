import { request, signOut, token } from "./api.js";
import { applyChange, startChat } from "./chat.js";
import { $, action, button, element, notify } from "./dom.js";

const UNAUTHORIZED = 4401;
const showList = (selector, rows) => $(selector).replaceChildren(...rows.map((row) => element("li", {}, ...[row].flat())));
const showStatus = (textContent, className = "") => Object.assign($("#status"), { textContent, className, hidden: false });
let socket;
let accountRequests = 0;

async function showAccount() {
  const number = ++accountRequests;
  const { gold, items, prices, memories } = await request("GET", "account");
  if (number !== accountRequests) return; // a newer response is on its way
  const buy = (item, price) => button(`Buy for ${price}`, () => request("POST", "purchases", { item }).then(showAccount));
  const forget = (id) => button("Forget", () => request("DELETE", `memories/${encodeURIComponent(id)}`).then(showAccount));
  $("#gold").textContent = `${gold} gold`;
  showList("#shop", Object.entries(prices).map(([item, price]) => [item, items.includes(item) ? element("i", {}, "owned") : buy(item, price)]));
  showList("#memories", memories.map(({ id, content }) => [content, forget(id)]));
}

// One function for each field that the server pushes.
const views = {
  change: applyChange,
  room({ players, tunes, tune }) {
    showList("#players", players);
    if (!$("#music").length) $("#music").append(...tunes.map((name) => new Option(name)));
    $("#music").value = tune;
  },
  emotions: (levels) => showList("#emotions", Object.entries(levels).sort().map(([name, level]) => `${name} ${Math.round(level * 100)}%`)),
  regions({ own, connected, lost }) {
    if (lost.length) showStatus(`Region ${own}: cut off from ${lost.join(", ")}`, "warning");
    else showStatus(connected.length ? `Region ${own}: connected to ${connected.join(", ")}` : `Region ${own}`);
  },
};

function connect() {
  socket = new WebSocket(`${location.origin.replace("http", "ws")}/api/live`);
  socket.onopen = () => {
    socket.send(token());
    action(showAccount)();
  };
  socket.onmessage = ({ data }) => Object.entries(JSON.parse(data)).forEach(([field, value]) => views[field](value));
  socket.onclose = ({ code }) => {
    if (code === UNAUTHORIZED) return signOut();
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
  socket.onclose = null;
  socket.close();
  try {
    const { complete } = await request("DELETE", "account");
    signOut(complete ? "Your account is erased." : "Your account is erased here. Other regions follow as soon as they are reachable.");
  } catch (error) {
    connect();
    throw error;
  }
}

function enter() {
  $("#door").hidden = true;
  $("#tavern").hidden = false;
  connect();
}

async function signUp() {
  $("#enter").disabled = true;
  try {
    localStorage.setItem("token", (await request("POST", "account", { name: $("#name").value })).token);
  } finally {
    $("#enter").disabled = false;
  }
  enter();
}

notify(sessionStorage.getItem("notice") ?? "");
sessionStorage.removeItem("notice");
startChat(() => action(showAccount)());
$("#door").onsubmit = action(signUp);
$("#music").onchange = () => socket.send($("#music").value);
$("#export").onclick = action(exportAccount);
$("#erase").onclick = () => $("#confirm").showModal();
$("#erase-confirmed").onclick = action(eraseAccount);
$("#name").value = new URLSearchParams(location.search).get("player") ?? "";
if (token()) enter();
else $("#door").hidden = false;
