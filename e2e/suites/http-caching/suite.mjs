// Starts the suite's server and a sidecar on loopback, runs all tests and scores the required ones.
//
//   node suite.mjs NODE_MODULES SIDECAR WORK_DIR
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import fs from 'node:fs'
import http from 'node:http'
import { createRequire } from 'node:module'
import net from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

const MIN_PASSED = 125
const [modules, sidecarPath, work] = process.argv.slice(2)
const load = (path) => import(`${modules}/http-cache-tests/${path}`)

async function listen (server) {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return server.address().port
}

async function findFreePort () {
  const server = net.createServer()
  const port = await listen(server)
  await once(server.close(), 'close')
  return port
}

// The suite's own entry point would listen on all interfaces, so this serves its handlers instead.
async function startOrigin () {
  const handlers = {}
  for (const name of ['config', 'state', 'test']) handlers[name] = (await load(`server/handle-${name}.mjs`)).default
  const server = http.createServer((request, response) => {
    const [, name, ...segments] = new URL(request.url, 'http://localhost').pathname.split('/')
    handlers[name](segments, request, response)
  })
  return listen(server)
}

async function startSidecar (originPort) {
  const port = await findFreePort()
  const admin = `127.0.0.1:${await findFreePort()}`
  const listener = {
    name: 'suite',
    port,
    cache: { local: { directory: `${work}/cache` }, publicPrefixes: ['/test/'] },
    // Some tests break the connection or return errors, and count the requests that the origin receives.
    retries: { attempts: 0 },
    sites: [{ name: 'origin', backends: [{ addresses: [`127.0.0.1:${originPort}`] }] }]
  }
  fs.writeFileSync(`${work}/sidecar.yaml`, JSON.stringify({ http: [listener] }))
  const options = ['run', '--config', `${work}/sidecar.yaml`, '--admin-address', admin, '--log-level', 'warn']
  const sidecar = spawn(sidecarPath, options, { stdio: 'inherit' })
  process.on('exit', () => sidecar.kill('SIGKILL'))
  process.on('SIGTERM', () => process.exit(1))
  while (!(await fetch(`http://${admin}/ready`).catch(() => null))?.ok) {
    if (sidecar.exitCode !== null) throw new Error('the sidecar has exited')
    await sleep(100)
  }
  return `http://127.0.0.1:${port}`
}

const { runTests, getResults } = await load('client/runner.mjs')
const suites = (await load('tests/index.mjs')).default
const nodeFetch = createRequire(`${modules}/http-cache-tests/`)('node-fetch')
await runTests(suites, nodeFetch, false, await startSidecar(await startOrigin()), 50)

const results = getResults()
const tests = new Map(suites.flatMap((suite) => suite.tests).map((test) => [test.id, test]))
// As on cache-tests.fyi, a test passes only if those that it depends on do.
const passes = (id) => results[id] === true && (tests.get(id).depends_on ?? []).every(passes)
const required = [...tests.values()].filter(({ id, kind }) => (kind ?? 'required') === 'required' && id in results)
const failed = required.filter(({ id }) => !passes(id))
for (const { id } of failed) console.log(`${id}: ${results[id] === true ? 'a dependency failed' : results[id][1]}`)
const passed = required.length - failed.length
console.log(`${passed} of ${required.length} required tests pass; the minimum is ${MIN_PASSED}`)
process.exit(passed >= MIN_PASSED ? 0 : 1)
