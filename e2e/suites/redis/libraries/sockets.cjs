// Uses Socket.IO's adapter and redis-semaphore. Each argument is the port of one pod.

const { once } = require("node:events");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Redis } = require("ioredis");
const { Mutex, Semaphore } = require("redis-semaphore");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

async function startPod(port) {
  const client = new Redis(Number(port), "127.0.0.1");
  const listener = require("node:http").createServer().listen(0, "127.0.0.1");
  const server = new Server(listener, { adapter: createAdapter(client, client.duplicate()) });
  server.on("connection", (socket) => socket.join("room"));
  await once(listener, "listening");
  const browser = io(`http://127.0.0.1:${listener.address().port}`);
  const received = [];
  browser.on("news", (number) => received.push(number));
  browser.on("count", (reply) => reply(received.length));
  await once(browser, "connect");
  while ((await server.of("/").adapter.serverCount()) < 3) await new Promise((resolve) => setTimeout(resolve, 20));
  return { client, server, received };
}

async function main() {
  const pods = await Promise.all(process.argv.slice(2).map(startPod));
  for (let number = 0; number < 100; number++) pods[0].server.to("room").emit("news", number);
  console.log(await pods[0].server.timeout(20_000).emitWithAck("count"));
  console.log(pods.map((pod) => pod.received.every((number, index) => number === index)));
  console.log((await pods[1].server.in("room").fetchSockets()).length);

  for (const create of [(client) => new Mutex(client, "one"), (client) => new Semaphore(client, "two", 2)]) {
    const locks = pods.map((pod) => create(pod.client));
    const held = await Promise.all(locks.map((lock) => lock.tryAcquire()));
    await locks[held.indexOf(true)].release();
    console.log(held.filter(Boolean).length, await locks[held.indexOf(false)].tryAcquire());
  }
  process.exit(0);
}

main();
