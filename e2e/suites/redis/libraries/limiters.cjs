// Sends concurrent requests through rate-limit-redis and rate-limiter-flexible. Each argument is the port of one pod.

const { Redis } = require("ioredis");
const { RedisStore } = require("rate-limit-redis");
const { RateLimiterRedis } = require("rate-limiter-flexible");

async function countAdmitted(port) {
  const client = new Redis(Number(port), "127.0.0.1");
  const store = new RedisStore({ sendCommand: (...words) => client.call(...words) });
  await store.init({ windowMs: 60_000 });
  const flexible = new RateLimiterRedis({ storeClient: client, points: 5, duration: 60 });
  const admitted = [0, 0];
  for (let attempt = 0; attempt < 30; attempt++) {
    admitted[0] += (await store.increment("client")).totalHits <= 5;
    admitted[1] += await flexible.consume("client").then(
      () => 1,
      (rejection) => (rejection instanceof Error ? Promise.reject(rejection) : 0),
    );
  }
  await client.quit();
  return admitted;
}

Promise.all(process.argv.slice(2).map(countAdmitted)).then((pods) =>
  console.log([0, 1].map((limiter) => pods.reduce((sum, admitted) => sum + admitted[limiter], 0))),
);
