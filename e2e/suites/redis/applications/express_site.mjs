import { hostname } from "node:os";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

const app = express();
const secret = "test";
const client = await createClient({ url: "redis://127.0.0.1:6379" }).on("error", console.error).connect();
app.use(session({ store: new RedisStore({ client }), secret, resave: false, saveUninitialized: false }));

app.get("/pod", (_, response) => response.send(hostname()));
app.get("/user", (request, response) => response.send(request.session.user ?? ""));
app.get("/login", (request, response) => {
  request.session.user = request.query.user;
  response.send("ok");
});
app.get("/logout", (request, response, next) => request.session.destroy((error) => (error ? next(error) : response.send("ok"))));
app.listen(3000).keepAliveTimeout = 60_000;
process.on("SIGTERM", () => process.exit());
