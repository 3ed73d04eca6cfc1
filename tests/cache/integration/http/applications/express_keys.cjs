// An Express application with API keys, on the listening socket whose descriptor is the argument.
const app = require("express")();

app.get("/sign-in/:user", (request, response) => response.send(`key-of-${request.params.user}`));
app.get("/chats", (request, response) => {
  const key = request.get("X-Api-Key");
  return key ? response.send(`the chats of ${key.replace("key-of-", "")}`) : response.sendStatus(401);
});
app.get("/home", (request, response) => response.send(request.get("X-Api-Key") ? "welcome back" : "welcome"));
app.get("/logo", (request, response) => response.set("Cache-Control", "public, max-age=60").send("logo"));
app.listen({ fd: Number(process.argv[2]) });
