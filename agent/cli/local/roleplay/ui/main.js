const $ = (selector) => document.querySelector(selector);
const element = (tag, textContent, className = "") => Object.assign(document.createElement(tag), { textContent, className });
const showList = (selector, items) => $(selector).replaceChildren(...items.map((item) => element("li", item)));
const player = new URLSearchParams(location.search).get("player") || "Traveller";
let socket;

function showStatus(text, className) {
  if ($("#status").textContent !== text) Object.assign($("#status"), { textContent: text, className });
}

// One function for each field that the server sends.
const views = {
  story(lines) {
    $("#story").replaceChildren(...lines.map((line) => {
      const paragraph = element("p", line.text, line.persona ? "persona" : "");
      paragraph.prepend(element("b", line.author));
      return paragraph;
    }));
    $("#story").scrollTop = $("#story").scrollHeight;
    $("button").disabled = false;
  },
  others(others) {
    const names = new Set(others.map((other) => other.name).filter((name) => name !== player).sort());
    showList("#players", [`${player} (you)`, ...names]);
  },
  emotions: (levels) => showList("#emotions", Object.entries(levels).sort().map(([name, level]) => `${name} ${Math.round(level * 100)}%`)),
  memories: (memories) => showList("#memories", memories),
  replication({ region, replicas }) {
    const remote = replicas.filter((replica) => replica.region !== region);
    const lost = remote.filter((replica) => !replica.reachable);
    const names = (some) => some.map((replica) => replica.region).join(", ");
    if (lost.length) showStatus(`Region ${region}: cut off from ${names(lost)}`, "warning");
    else showStatus(remote.length ? `Region ${region}: connected to ${names(remote)}` : `Region ${region}`, "");
  },
};

function connect() {
  socket = new WebSocket(`${location.origin.replace("http", "ws")}/play?${new URLSearchParams({ player })}`);
  socket.onmessage = ({ data }) => Object.entries(JSON.parse(data)).forEach(([field, value]) => views[field](value));
  socket.onclose = () => {
    $("button").disabled = true;
    showStatus("Reconnecting…", "warning");
    setTimeout(connect, 1000);
  };
}

$("form").onsubmit = (event) => {
  event.preventDefault();
  socket.send($("#line").value);
  $("#line").value = "";
};
connect();
