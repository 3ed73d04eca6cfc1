// An Express site with a session cookie. The arguments are the listening socket's descriptor and the folder of static files.
const express = require("express");
const [descriptor, folder] = process.argv.slice(2);
const app = express();
const userOf = (request) => /(?:^|; )session=(\w+)/.exec(request.get("Cookie") ?? "")?.[1] ?? "nobody";

app.get("/sign-in/:user", (request, response) => response.cookie("session", request.params.user).send("signed in"));
app.get("/page", (request, response) => response.send(`for ${userOf(request)}`));
app.get("/profile", (request, response) => response.set("Cache-Control", "max-age=60").send(`for ${userOf(request)}`));
app.get("/export", (request, response) => response.download(`${folder}/${userOf(request)}.txt`));
app.use(express.static(folder, { maxAge: "1h" }));
app.listen({ fd: Number(descriptor) });
