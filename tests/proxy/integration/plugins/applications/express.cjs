// An Express application with default settings, on the listening socket whose descriptor is the argument.
const app = require("express")();

for (const path of ["/healthz", "/profile", "/admin/users", "/export", "/teams/:team/billing"]) {
  app.all(path, (request, response) => response.send(request.get("X-User") ?? ""));
}
app.listen({ fd: Number(process.argv[2]) });
